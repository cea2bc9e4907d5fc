//! Uses every public item of the latest release as strictly as a user could: it names each field and variant, calls each
//! function and implements each trait. It is only compiled.
//!
//! An error here means that a change breaks users. Undo the change, and see "The Rust API" in docs/contributing.md.
#![doc(hidden)]
#![allow(dead_code)]

#[allow(warnings, clippy::all)]
#[rustfmt::skip]
mod released;

/// Accepts a reference to exactly this type. A parameter of type `&T` would also accept a `&Box<T>`.
const fn is<T: ?Sized>(_: *const T) {}

/// Accepts a future that can be spawned.
const fn send<F: Send>(future: F) -> F {
    future
}
