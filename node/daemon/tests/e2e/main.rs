//! The program as its users meet it: real daemons on loopback, the real command line, real kills.
//! Every wait looks at a state until it holds, within a deadline; nothing waits for a time to pass.
// The clock is for deadlines only.
#![allow(clippy::unwrap_used, clippy::disallowed_methods, missing_docs)]

mod addresses;
mod admission;
mod apart;
mod api;
mod bad_input;
mod browser;
mod chaos;
mod classes;
mod clocks;
mod cluster;
mod collected;
mod containers;
mod crash;
mod damaged;
mod demo;
mod disk;
mod ends;
mod failover;
mod files;
mod frozen;
mod garbage;
mod healing;
mod ingress;
mod inside;
mod leases;
mod leaving;
mod leftovers;
mod logs;
mod machines;
mod marks;
mod names;
mod names_measured;
mod needs;
mod output;
mod page;
mod placement;
mod ports;
mod power;
mod profile;
mod progress;
mod promises;
mod released;
mod schedules;
mod services;
mod tasks;
mod together;
mod travel_measured;
mod updates;
mod views;
mod volumes;
mod watching;
mod world;
