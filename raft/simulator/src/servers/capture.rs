//! Finds the Raft messages of the main group in the bytes that the servers have sent, for the trace.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use quorate::{
    NodeId,
    internals::frame::{FrameReader, Kind},
    wire,
};

use crate::{
    os::Captured,
    trace::{Fate, Record, What},
};

/// The sizes of the hello with which a connection begins, and of a frame's header: see `docs/wire-format.md`.
const HELLO_BYTES: usize = 64;
const HEADER_BYTES: usize = 9;

/// One direction of a connection.
#[derive(Default)]
struct Stream {
    sent: Vec<u8>,
    /// How many bytes after the hello were decoded.
    decoded: usize,
    arrived: usize,
    /// The messages that have not arrived: where each ends in the stream, its number, its receiver, and when it was sent.
    in_flight: VecDeque<(usize, u64, NodeId, Duration)>,
}

/// Returns the records of when each message was sent, and when it arrived at the receiver's machine.
pub(super) fn messages(captured: Vec<Captured>) -> Vec<Record> {
    let (mut streams, mut records) = (BTreeMap::<_, Stream>::new(), Vec::new());
    let record = |at, node, what| Record { at, group: 0, node: Some(node), what };
    for Captured { at, sender, has_arrived, bytes } in captured {
        let stream = streams.entry(sender).or_default();
        if has_arrived {
            stream.arrived += bytes.len();
            while let Some(&(end, number, to, _)) = stream.in_flight.front()
                && end <= stream.arrived
            {
                stream.in_flight.pop_front();
                records.push(record(at, to, What::Ended { number, fate: Fate::Arrived }));
            }
            continue;
        }
        stream.sent.extend(bytes);
        while let Some(rest) = stream.sent.get(HELLO_BYTES + stream.decoded..)
            && let Ok(frame) = FrameReader::new(rest, rest.len()).read_next()
        {
            stream.decoded += HEADER_BYTES + frame.body.len();
            if frame.kind == Kind::Message
                && let Ok(envelope) = wire::decode(frame.body)
            {
                let (number, to, text) = (records.len() as u64, envelope.to, envelope.to_string());
                stream.in_flight.push_back((HELLO_BYTES + stream.decoded, number, to, at));
                records.push(record(at, envelope.from, What::Sent { number, to, checksum: 0, text }));
            }
        }
    }
    let lost = streams.into_values().flat_map(|stream| stream.in_flight);
    records.extend(lost.map(|(_, number, to, at)| record(at, to, What::Ended { number, fate: Fate::Lost })));
    records
}
