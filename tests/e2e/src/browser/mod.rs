//! Opens the coordinator's web page in tests. A test either uses a headless Chromium, or only sends
//! the HTTP requests that a browser would send.

pub mod chromium;
pub mod requests;
pub mod visitor;
