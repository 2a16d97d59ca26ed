//! Several groups send messages to the same server, while its connection is slow or ends. Every message is written or
//! reported as lost, and the thread of the connection ends when the peer is closed.

use std::{mem, time::Duration};

use loom::{sync::Arc, thread};

use crate::{
    env::sync::{AtomicUsize, Mutex, Ordering},
    explore,
    transport::tcp::{
        deadline::Deadline,
        peer::queue::{Item, Queue, Woken},
    },
};

struct Message;

impl Item for Message {
    fn bytes(&self) -> usize {
        1
    }

    fn may_be_dropped(&self) -> bool {
        true
    }
}

/// A connection. It accepts only some messages without blocking.
struct PeerWriter {
    capacity: usize,
    /// Messages that a thread has taken out of the queue, and that the connection has not accepted yet.
    begun: Vec<Message>,
}

struct Peer {
    queue: Queue<Message>,
    writer: Mutex<Option<PeerWriter>>,
    /// The number of messages that were written, or whose loss was reported.
    settled: AtomicUsize,
    /// The number of messages that will be sent.
    expected: usize,
}

impl Peer {
    /// Creates a peer to which `expected` messages will be sent. At most `max_waiting` of them wait in the queue.
    fn new(expected: usize, max_waiting: usize) -> Arc<Self> {
        let (queue, writer) = (Queue::new(max_waiting, usize::MAX), Mutex::default());
        Arc::new(Self { queue, writer, settled: AtomicUsize::new(0), expected })
    }

    /// Sends a message from the main loop of a group.
    fn send(&self) {
        let dropped = self.queue.push(Message);
        self.settle(dropped.len());
        self.queue.send(&self.writer, |writer| {
            if !writer.begun.is_empty() {
                return false;
            }
            self.queue.take(&mut writer.begun, 1);
            let written = writer.begun.len().min(writer.capacity);
            writer.capacity -= written;
            writer.begun.truncate(writer.begun.len() - written);
            self.settle(written);
            writer.begun.is_empty()
        });
    }

    /// Counts these messages. The last one closes the peer. If a thread was not woken for a message, it sleeps forever,
    /// and the test finds this.
    fn settle(&self, messages: usize) {
        let before = self.settled.fetch_add(messages, Ordering::Relaxed);
        if messages > 0 && before + messages == self.expected {
            self.queue.close();
        }
    }

    /// Writes to one connection after another, like the peer's thread. Each of them accepts `capacity` messages without
    /// blocking.
    fn work(&self, capacity: usize) {
        while !self.queue.is_closed() {
            self.queue.settle();
            *self.writer.lock() = Some(PeerWriter { capacity, begun: Vec::new() });
            while self.queue.wait(Deadline::after(Duration::ZERO)) == Woken::Messages {
                if let Some(writer) = &mut *self.writer.lock() {
                    self.queue.take(&mut writer.begun, 1);
                    self.settle(mem::take(&mut writer.begun).len());
                }
            }
            let lost = self.writer.lock().take().map_or(0, |writer| writer.begun.len());
            self.settle(lost + self.queue.clear().len());
        }
    }
}

/// What two groups send to a peer, and its connection.
struct Traffic {
    /// The number of messages of each group.
    messages: usize,
    max_waiting: usize,
    /// The number of messages that each connection accepts without blocking.
    capacity: usize,
    /// Whether the first connection breaks.
    breaks: bool,
}

fn explore_traffic(Traffic { messages, max_waiting, capacity, breaks }: Traffic) {
    explore(2, move || {
        let peer = Peer::new(2 * messages, max_waiting);
        let senders = [0; 2].map(|_| {
            let peer = Arc::clone(&peer);
            thread::spawn(move || (0..messages).for_each(|_| peer.send()))
        });
        let own = Arc::clone(&peer);
        let thread = thread::spawn(move || own.work(capacity));
        if breaks {
            peer.queue.interrupt();
        }
        senders.into_iter().for_each(|sender| sender.join().unwrap());
        thread.join().unwrap();
        assert_eq!(peer.settled.load(Ordering::Relaxed), peer.expected);
    });
}

#[test]
fn every_message_is_written_by_the_sender_or_by_the_peers_thread() {
    explore_traffic(Traffic { messages: 1, max_waiting: 9, capacity: 0, breaks: false });
    explore_traffic(Traffic { messages: 2, max_waiting: 9, capacity: 2, breaks: false });
}

#[test]
fn what_a_full_queue_drops_is_reported_to_the_sender() {
    explore_traffic(Traffic { messages: 2, max_waiting: 1, capacity: 0, breaks: false });
}

#[test]
fn what_a_broken_connection_leaves_is_reported_or_sent_on_the_next_one() {
    explore_traffic(Traffic { messages: 1, max_waiting: 9, capacity: 1, breaks: true });
}
