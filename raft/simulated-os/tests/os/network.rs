//! Tests TCP connections under faults.

use std::{
    io::{self, ErrorKind, Read, Write},
    net::Shutdown,
    sync::Arc,
};

use quorate_simulated_os::{
    disk::Unsynced,
    os::{
        Link, Machine, Os, Process,
        net::{TcpListener, TcpStream, resolve},
        sleep, spawn,
    },
};

use crate::{SECOND, check, machine};

const TEST_HOST: [u8; 4] = [10, 255, 255, 254];

/// Starts a process that sends back what it receives.
fn echo(os: &Os) -> (Machine, Process) {
    let machine = machine(os, 1);
    let process = machine.start_process("echo");
    process.spawn("listener", || {
        let listener = TcpListener::bind("0.0.0.0:7").unwrap();
        while let Ok((stream, _)) = listener.accept() {
            spawn("connection", move || io::copy(&mut &stream, &mut &stream));
        }
    });
    (machine, process)
}

fn connect() -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&resolve("m1:7")?[0], 5 * SECOND)?;
    stream.set_read_timeout(Some(5 * SECOND))?;
    stream.set_write_timeout(Some(5 * SECOND))?;
    Ok(stream)
}

fn read(mut stream: &TcpStream) -> Result<usize, ErrorKind> {
    stream.read(&mut [0]).map_err(|error| error.kind())
}

#[test]
fn bytes_arrive_in_order_at_link_speed() {
    check(|os| {
        echo(&os);
        os.set_default_link(Link { bytes_per_second: 10_000, buffer_bytes: 1000, ..Link::default() });
        let (stream, bytes) =
            (Arc::new(connect().unwrap()), (0..=250).cycle().take(30_000).collect::<Vec<u8>>());
        let (writing, sent) = (Arc::clone(&stream), bytes.clone());
        spawn("writer", move || {
            (&*writing).write_all(&sent).and_then(|()| writing.shutdown(Shutdown::Write))
        });
        let mut received = Vec::new();
        (&*stream).read_to_end(&mut received).unwrap();
        assert!(received == bytes && os.now() > 3 * SECOND);
    });
}

#[test]
fn writer_blocks_while_peer_does_not_read() {
    check(|os| {
        let (_, process) = echo(&os);
        let mut stream = connect().unwrap();
        process.pause();
        assert_eq!(stream.write_all(&vec![0; 1 << 20]).unwrap_err().kind(), ErrorKind::WouldBlock);
        assert!(connect().is_ok(), "the machine still accepts connections");
        process.kill();
        assert_eq!(read(&stream), Err(ErrorKind::ConnectionReset), "it had not read everything");
    });
}

#[test]
fn partition_delays_data_until_healed() {
    check(|os| {
        let (server, _) = echo(&os);
        let mut stream = connect().unwrap();
        os.block(server.host(), TEST_HOST.into());
        stream.write_all(b"x").unwrap();
        assert_eq!(read(&stream), Err(ErrorKind::WouldBlock));
        assert_eq!(connect().unwrap_err().kind(), ErrorKind::TimedOut);
        os.unblock_all();
        assert_eq!(read(&stream), Ok(1));
        assert_eq!(os.reset_connections(server.host(), TEST_HOST.into()), 1);
        assert_eq!(read(&stream), Err(ErrorKind::ConnectionReset));
        os.set_refusing(TEST_HOST.into(), server.host(), true);
        assert_eq!(connect().unwrap_err().kind(), ErrorKind::ConnectionRefused);
    });
}

#[test]
fn killed_process_closes_its_connections() {
    check(|os| {
        let (_, process) = echo(&os);
        let stream = connect().unwrap();
        process.kill();
        assert_eq!(read(&stream), Ok(0));
        assert_eq!(connect().unwrap_err().kind(), ErrorKind::ConnectionRefused);
    });
}

#[test]
fn machine_is_unresponsive_while_powered_off() {
    check(|os| {
        let (server, _) = echo(&os);
        let (mut used, idle) = (connect().unwrap(), connect().unwrap());
        sleep(SECOND);
        server.power_off(Unsynced::Lost);
        used.write_all(b"x").unwrap();
        assert_eq!(read(&used), Err(ErrorKind::WouldBlock));
        assert_eq!(connect().unwrap_err().kind(), ErrorKind::TimedOut);
        server.power_on();
        assert_eq!(read(&used), Err(ErrorKind::ConnectionReset));
        assert_eq!(read(&idle), Err(ErrorKind::WouldBlock));
    });
}

#[test]
fn cross_traffic_delay_ranges_from_half_to_full_buffer() {
    check(|os| {
        let (server, _) = echo(&os);
        let mut stream = connect().unwrap();
        os.set_link(TEST_HOST.into(), server.host(), Link { foreign_queue: SECOND, ..Link::default() });
        let mut millis = Vec::new();
        for _ in 0..30 {
            let start = os.now();
            stream.write_all(b"x").unwrap();
            assert_eq!(read(&stream), Ok(1));
            millis.push((os.now() - start).as_millis());
        }
        millis.sort_unstable();
        assert!((500..560).contains(&millis[0]) && (940..=1000).contains(&millis[29]), "{millis:?}");
    });
}
