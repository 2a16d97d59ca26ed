//! Fuzzes a node with a faulty disk.

use std::collections::VecDeque;

use quorate::consensus::{Envelope, MemStorage, RawNode, StorageWriter};
use slog::{Discard, Logger, o};

use super::{
    calls::{Call, Drive},
    choices::Choices,
    liar::{Liar, lies},
    messages::Known,
    start::{SEED, config, disk},
};

/// Creates a node with a disk that fails or returns wrong results, and makes calls. `data` decides both.
///
/// If `is_verbose` is true, each call is printed before it is made.
///
/// # Panics
/// Panics if the node panics, or would be in an endless loop.
pub fn lying_disk(data: &[u8], is_verbose: bool) {
    let mut choices = Choices::of(data);
    let config = config(&mut choices);
    let writer = disk(&mut choices);
    let storage = Liar::new(writer.clone(), lies(&mut choices));
    let Ok(mut node) = RawNode::with_seed(config, storage, Logger::root(Discard, o!()), SEED) else { return };
    let (mut sent, mut written) = (VecDeque::new(), 0);
    while !choices.are_over() {
        let mut known = Known::of(&node.status(), &writer);
        known.written = written;
        let call = Call::next(&mut choices, &known, &mut sent);
        if is_verbose {
            eprintln!("{call}");
        }
        match call.make(&mut node) {
            Some(Drive::Converse(times)) => {
                for _ in 0..times {
                    settle(&mut node, &writer, &mut written, &mut sent);
                    let known = Known::of(&node.status(), &writer);
                    let answers = sent.drain(..).filter_map(|sent| known.answer(&sent, true));
                    Call::Step(answers.collect()).make(&mut node);
                }
            }
            // Crashes are left out, because the contents of a faulty disk after a crash are unknown.
            Some(Drive::Compact(_) | Drive::Restart { .. } | Drive::Misuse(_)) | None => {}
            Some(Drive::Ready | Drive::Write(_) | Drive::Apply(_) | Drive::Settle) => {
                settle(&mut node, &writer, &mut written, &mut sent);
            }
        }
    }
}

fn settle(node: &mut RawNode, writer: &MemStorage, written: &mut u64, sent: &mut VecDeque<Envelope>) {
    let mut writer = writer.clone();
    for _ in 0..100 {
        if !node.has_ready() {
            return;
        }
        // After an error, the node should be stopped. If it continues, it must not panic either.
        let Ok(mut ready) = node.ready() else { return };
        sent.extend(ready.messages.drain(..));
        drop(writer.write(&ready));
        ready.restore = None;
        *written = ready.number;
        node.advance(ready);
    }
    panic!("it would spin");
}
