//! A node of Maelstrom's workload `lin-kv`. This is the example with the same name, as a program that can be
//! installed.

#[path = "../../examples/lin_kv.rs"]
mod lin_kv;

fn main() -> maelstrom::Result {
    lin_kv::main()
}
