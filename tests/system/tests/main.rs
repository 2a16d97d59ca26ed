//! Tests whole servers on the real operating system, through the public API.

mod real;
#[allow(unused, reason = "most helpers are for the simulated tests")]
mod support;
