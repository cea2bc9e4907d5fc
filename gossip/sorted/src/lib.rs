//! A sorted map, a sorted set and a sort that compile to little code.
//!
//! The standard `BTreeMap` is compiled again for each pair of key and value types, and its sort for each comparison.
//! Starling has hundreds of both. With the standard ones they are half of the engine's code and of its build time.
//! Other crates do not help: they are as large, allocate kilobytes for an empty map, or insert in linear time.
//!
//! [`SortedMap`] and [`SortedSet`] have the methods, the order and the encoding of `BTreeMap` and `BTreeSet`. Types
//! that users' programs see keep the standard collections.

mod chunks;
pub mod map;
mod order;
mod serialize;
pub mod set;
#[cfg(test)]
mod tests;

pub use map::SortedMap;
pub use order::Order;
pub use set::SortedSet;
