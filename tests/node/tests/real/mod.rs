//! Tests that need the real operating system. They wait for events and never assert on latency.

mod raw_node;
mod threads;
mod unauthenticated;
