//! A proxy through which some clients reach the servers. They cannot connect to the advertised addresses.

use std::{io, net::Shutdown, sync::Arc, time::Duration};

use quorate_simulator::{
    Random,
    cluster::ServerCluster,
    context::{Context, names::ip},
    os::{
        self,
        net::{TcpListener, TcpStream},
    },
    plan::ClientRoute,
    servers::network::{PROXY, proxy_address},
};

/// Starts the proxy, if a client needs it.
pub(crate) fn start(ServerCluster { context, hosts, clients, .. }: &ServerCluster) {
    if clients.roster.programs.iter().all(|program| program.route != ClientRoute::Proxy) {
        return;
    }
    let proxy = context.os.add_machine("proxy", ip(1, PROXY)).start_process("proxy");
    let refuses = Random::new(context.plan.seed, "proxy").per_mille(500);
    let outside = clients.outside.host();
    for (at, host) in hosts.iter().enumerate() {
        let server = host.machine.host();
        if refuses {
            context.os.set_refusing(outside, server, true);
        } else {
            context.os.block(outside, server);
        }
        let context = context.clone();
        proxy.spawn("listener", move || run_proxy(&context, at));
    }
}

/// Forwards each connection to the current address of the server on a host.
fn run_proxy(context: &Context, host: usize) -> io::Result<()> {
    let listener =
        TcpListener::bind(proxy_address(host).parse::<std::net::SocketAddr>().map_err(io::Error::other)?)?;
    loop {
        let (client, _) = listener.accept()?;
        let address = context.lock().addresses.get(&host).and_then(|address| address.parse().ok());
        os::spawn("forward", move || -> io::Result<()> {
            let server =
                TcpStream::connect_timeout(&address.ok_or(io::ErrorKind::NotFound)?, Duration::from_secs(2))?;
            let ends = Arc::new((client, server));
            let back = Arc::clone(&ends);
            os::spawn("forward", move || forward(&back.1, &back.0));
            forward(&ends.0, &ends.1);
            Ok(())
        });
    }
}

fn forward(mut from: &TcpStream, mut to: &TcpStream) {
    let _ended = io::copy(&mut from, &mut to);
    let _closed = [from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both)];
}
