//! Tests `Node` and the TCP transport through their public APIs, without a server.

mod real;
mod simulated;
