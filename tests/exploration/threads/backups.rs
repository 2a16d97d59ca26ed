//! A client fetches a backup in chunks, while a thread of the server writes it. If that thread panics, or the server
//! stops, neither of them waits forever.

use std::{io::Write, sync::Arc, time::Duration};

use loom::thread;

use crate::{downloads::chunks::Download, explore};

/// Explores a client that fetches what `write` writes, byte by byte. Another thread does `meanwhile`. Checks how many
/// bytes the client gets, and whether the download is complete.
fn fetch(
    write: fn(&mut dyn Write) -> Result<(), String>,
    meanwhile: fn(&Download),
    check: fn(bytes: usize, is_complete: bool),
) {
    explore(3, move || {
        let download = Download::new();
        let (writer, client) = (Arc::clone(&download), Arc::clone(&download));
        let writer = thread::spawn(move || writer.write(1, write));
        let client = thread::spawn(move || {
            let (mut bytes, mut number) = (0, 1);
            loop {
                if let Some(written) = client.ask(number) {
                    written.wait(Duration::from_secs(1)).unwrap().applied();
                }
                match client.chunk(number) {
                    Ok(Some(chunk)) if chunk.is_last => return check(bytes + chunk.bytes.len(), true),
                    Ok(Some(chunk)) => (bytes, number) = (bytes + chunk.bytes.len(), number + 1),
                    Ok(None) => {}
                    Err(_) => return check(bytes, false),
                }
            }
        });
        meanwhile(&download);
        writer.join().unwrap();
        client.join().unwrap();
    });
}

fn two_bytes(output: &mut dyn Write) -> Result<(), String> {
    output.write_all(b"ab").map_err(|error| error.to_string())
}

#[test]
fn a_client_gets_all_chunks() {
    fetch(two_bytes, |_| {}, |bytes, is_complete| assert_eq!((bytes, is_complete), (2, true)));
}

#[test]
fn a_client_learns_that_the_writing_thread_has_panicked() {
    let write = |output: &mut dyn Write| {
        two_bytes(output).unwrap();
        std::panic::resume_unwind(Box::new("the state cannot be written"))
    };
    fetch(write, |_| {}, |bytes, is_complete| assert_eq!((bytes, is_complete), (2, false)));
}

#[test]
fn the_end_of_a_download_reaches_the_writing_thread_and_the_client() {
    // The server stops, or it has heard nothing from the client for too long.
    for end in [Download::cancel, Download::expire] {
        fetch(two_bytes, end, |bytes, is_complete| assert!(bytes == 2 || !is_complete));
    }
}
