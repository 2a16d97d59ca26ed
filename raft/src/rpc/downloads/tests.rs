//! Tests of downloads whose server fails or stops.

use bytes::Bytes;

use super::*;

fn begin(
    downloads: &Downloads,
    write: impl FnOnce(&mut dyn Write) -> Result<(), String> + Send + 'static,
) -> Arc<Download> {
    let Response::Download(id) = downloads.begin(1, write) else { panic!("there is room") };
    Arc::clone(&downloads.0.lock().as_ref().unwrap()[&id])
}

/// Asks for a chunk, and waits until there is an answer.
fn fetch(download: &Download, chunk: u64) -> Result<Chunk, String> {
    if let Some(written) = download.ask(chunk) {
        let _outcome = written.wait(Duration::from_secs(60)).unwrap();
    }
    download.chunk(chunk).map(|chunk| chunk.expect("it is written"))
}

#[test]
fn a_client_learns_that_the_server_has_panicked() {
    let download = begin(&Downloads::new(), |output| {
        output.write_all(b"a").unwrap();
        panic!("the state cannot be written");
    });
    assert_eq!(fetch(&download, 1), Ok(Chunk { bytes: Bytes::from_static(b"a"), is_last: false }));
    assert!(fetch(&download, 2).is_err_and(|reason| reason.contains("panicked")));
}

#[test]
fn no_download_outlives_its_server_or_begins_after_its_end() {
    let downloads = Downloads::new();
    let download = begin(&downloads, |output| output.write_all(b"abc").map_err(|error| error.to_string()));
    assert!(fetch(&download, 1).is_ok());
    downloads.end_all();
    assert!(fetch(&download, 2).is_err());
    let late = downloads.begin(1, |_| panic!("the server is stopping"));
    assert!(matches!(late, Response::Failed(_)), "{late:?}");
}

#[test]
fn a_client_that_comes_back_too_late_gets_an_error() {
    let download =
        begin(&Downloads::new(), |output| output.write_all(b"abc").map_err(|error| error.to_string()));
    assert!(fetch(&download, 1).is_ok());
    download.expire();
    while download.chunk(1).is_ok() {
        thread::yield_now();
    }
    assert_eq!(fetch(&download, 2), Err(CANCELLED.to_owned()));
}
