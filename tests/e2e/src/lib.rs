//! The end-to-end tests, which run Liftlock's real programs on stand-in nodes, are in `tests/`.
//! This library drives a browser for them.

#![expect(clippy::disallowed_methods, reason = "tests use files and processes directly")]
#![expect(clippy::indexing_slicing, reason = "the stand-ins index JSON that they made themselves")]

pub mod browser;
