//! Tests in simulated time. They are deterministic for a given seed, so their time bounds hold on any
//! machine.

mod node;
mod tcp;
