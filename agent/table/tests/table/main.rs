//! The integration tests of the table's writer and reader.

mod client;
mod common;
mod controller;
mod entries;
mod extension;
mod files;
mod fuzz;
mod kill;
mod lazy;
mod owners;
mod released;
mod released_examples;
mod released_messages;
mod rule;
mod servers;
mod tracker;
