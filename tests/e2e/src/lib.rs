//! The end-to-end tests, which run Liftlock's real programs on stand-in nodes, are in `tests/`.
//! This library drives a browser for them.

#![expect(clippy::disallowed_methods, reason = "tests use files and processes directly")]

pub mod browser;

// The demo gets the same libraries as the tests, so cargo builds them only once.
use liftlock_features as _;
