//! The life of a cluster of three Debian 13 machines with systemd, systemd-resolved and Docker. The machines boot in
//! namespaces, so they run at the host's speed.

mod cluster;
mod lan;
mod maintenance;
mod probe;
mod replacement;
mod tutorial;
