//! `BLPOP`. A push wakes one waiter on each server, which passes the wakeup on if items remain.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use std::{collections::HashMap, net::TcpStream, thread};

use bytes::Bytes;
use crossbeam_channel::{Receiver, Sender, bounded};
use parking_lot::Mutex;
use quorate::{Change, Group, Server};

use crate::store::{Command, Reply, Store};
use crate::{CHECK_INTERVAL, is_draining, socket::is_closed};

/// A channel that holds one wakeup, for any one of a list's waiters.
type Wakeup = (Sender<()>, Receiver<()>);

#[derive(Default)]
pub struct Waiters(Mutex<HashMap<Bytes, Weak<Wakeup>>>);

impl Waiters {
    pub fn start(server: Server<Store>) -> Arc<Self> {
        let waiters = Arc::new(Self::default());
        let shared = Arc::clone(&waiters);
        thread::spawn(move || {
            while let Ok(((), feed)) = server.with_timeout(Duration::MAX).subscribe(|_| ()) {
                // Any list may have grown while there was no feed.
                shared.0.lock().values().for_each(wake);
                for change in feed.flatten().take_while(|change| !matches!(change, Change::Gap)) {
                    let Change::Applied { command: Command::Push(key, _), .. } = change else { continue };
                    shared.0.lock().get(&key).map(wake);
                }
            }
        });
        waiters
    }

    /// Waits up to `limit` for an item. Returns `None` if the client closes or the server drains meanwhile.
    pub fn pop(&self, db: &Group<Store>, key: &Bytes, limit: Duration, client: &TcpStream) -> Option<Reply> {
        let start = Instant::now();
        // Register before the first attempt, so that no later push is missed.
        let mut lists = self.0.lock();
        let wakeup = lists.get(key).and_then(Weak::upgrade).unwrap_or_else(|| Arc::new(bounded(1)));
        lists.insert(key.clone(), Arc::downgrade(&wakeup));
        drop(lists);

        let try_pop = || db.call(Command::Pop(key.clone())).unwrap_or_else(Reply::error);
        let mut reply = Some(try_pop());
        while let (Some(Reply::Empty), Some(rest)) = (&reply, limit.checked_sub(start.elapsed())) {
            let is_woken = wakeup.1.recv_timeout(rest.min(CHECK_INTERVAL)).is_ok();
            if is_closed(client) || is_draining() {
                reply = None;
            } else if is_woken {
                reply = Some(try_pop());
            }
        }
        if !matches!(reply, Some(Reply::Empty | Reply::Popped { has_more: false, .. })) {
            wake(&Arc::downgrade(&wakeup));
        }
        let mut lists = self.0.lock();
        if Arc::into_inner(wakeup).is_some() {
            lists.remove(key);
        }
        reply
    }
}

fn wake(wakeup: &Weak<Wakeup>) {
    if let Some(wakeup) = wakeup.upgrade() {
        let _already_woken = wakeup.0.try_send(());
    }
}
