//! Tests the metrics page, and that `docs/metrics.md` documents every metric.

mod page;
mod servers;

use quorate::{
    NodeId,
    consensus::{Config, MemStorage},
    metrics::{Encoder, Histogram, MetricSource},
    node::{Handle, Node},
    tcp::{Identity, TcpOptions, TcpTransport},
    transport::{MemNetwork, Transport},
};

use self::page::Page;
use crate::support::{nodes::Journal, *};

fn start(network: &MemNetwork, id: NodeId, voters: &[NodeId]) -> Node<Journal> {
    let mut config = Config::new(id);
    config.max_entry_bytes = 1_000;
    start_with(config, network, voters)
}

fn start_with(config: Config, network: &MemNetwork, voters: &[NodeId]) -> Node<Journal> {
    let id = config.id;
    let node = start_over(network.transport(id), config, voters);
    network.attach(id, node.handle());
    node
}

fn start_over(transport: impl Transport + 'static, config: Config, voters: &[NodeId]) -> Node<Journal> {
    let storage = MemStorage::with_voters(voters.to_vec());
    let builder = Node::builder(config.id).logger(log::to_trace()).configure(|group| group.raft = config);
    builder.start(Journal::default(), storage, transport).unwrap()
}

/// Renders pages until one is as it should be.
#[track_caller]
fn page_with(handle: &Handle<Journal>, is_right: impl Fn(&Page) -> bool) -> Page {
    eventually("the page is right", || Some(Page::parse(&handle.metrics().render())).filter(&is_right))
}

#[test]
fn single_node_counts_its_work() {
    simulate(|| {
        let node = start(&MemNetwork::new(), NodeId(1), &[NodeId(1)]);
        let handle = node.handle();
        page_with(&handle, |page| page.value("quorate_role", "role=\"leader\"") == Some(1.0));
        let tickets: Vec<_> = (0..10).map(|_| handle.propose("x")).collect();
        for ticket in tickets {
            outcome(ticket).applied().unwrap();
        }
        let _too_large = outcome(handle.propose(vec![0; 2_000]));
        outcome(handle.query(())).applied().unwrap();
        // The count includes the leader's no-op entry. The status is as of the last tick.
        let page = page_with(&handle, |page| page.value("quorate_applied_index", "") == Some(11.0));
        for (name, labels, value) in [
            ("quorate_running", "", 1.0),
            ("quorate_role", "role=\"follower\"", 0.0),
            ("quorate_leader_known", "", 1.0),
            ("quorate_voters", "", 1.0),
            ("quorate_elections_total", "outcome=\"won\"", 1.0),
            ("quorate_elections_total", "outcome=\"lost\"", 0.0),
            ("quorate_leader_changes_total", "", 1.0),
            ("quorate_log_last_index", "", 11.0),
            ("quorate_commands_total", "outcome=\"applied\"", 10.0),
            ("quorate_commands_total", "outcome=\"rejected\"", 1.0),
            ("quorate_command_seconds_count", "", 10.0),
            ("quorate_queries_total", "outcome=\"answered\"", 1.0),
            ("quorate_entries_applied_total", "", 11.0),
            ("quorate_write_entries_sum", "", 11.0),
            ("quorate_apply_entries_sum", "", 11.0),
        ] {
            assert_eq!(page.value(name, labels), Some(value), "{name} {labels}: {page:#?}");
        }
        let buckets = page.all("quorate_loop_iteration_seconds_bucket");
        assert!(buckets.is_sorted() && buckets.last() > Some(&5.0), "they are cumulative: {buckets:?}");
        assert_eq!(buckets.last().copied(), page.value("quorate_loop_iteration_seconds_count", ""));
        node.stop().unwrap();
        let page = Page::parse(&handle.metrics().render());
        assert_eq!(page.value("quorate_running", ""), Some(0.0));
    });
}

#[test]
fn leader_reports_the_lag_of_each_follower() {
    simulate(|| {
        let (network, voters) = (MemNetwork::new(), [1, 2, 3].map(NodeId));
        let nodes = voters.map(|id| start(&network, id, &voters));
        let handle = nodes[0].handle();
        handle.campaign();
        let lag =
            |page: &Page, id| page.value("quorate_follower_lag_entries", &format!("follower=\"n{id}\""));
        page_with(&handle, |page| page.value("quorate_role", "role=\"leader\"") == Some(1.0));
        page_with(&handle, |page| lag(page, 3) == Some(0.0));
        network.isolate(NodeId(3));
        for _ in 0..5 {
            outcome(handle.propose("x")).applied().unwrap();
        }
        page_with(&handle, |page| [lag(page, 2), lag(page, 3)] == [Some(0.0), Some(5.0)]);
    });
}

#[test]
fn elections_that_are_not_won_are_counted_as_lost() {
    simulate(|| {
        let (network, voters) = (MemNetwork::new(), [1, 2].map(NodeId));
        let outcome = |page: &Page, outcome| page.value("quorate_elections_total", outcome).unwrap();
        // Without a peer and without pre-vote, the node keeps starting elections.
        let mut config = Config::new(NodeId(1));
        config.pre_vote = false;
        let first = start_with(config, &network, &voters);
        let page = page_with(&first.handle(), |page| outcome(page, "outcome=\"lost\"") >= 2.0);
        assert_eq!(outcome(&page, "outcome=\"won\""), 0.0);
        assert_eq!(page.value("quorate_pre_votes_total", ""), Some(0.0));
        assert_eq!(page.value("quorate_leader_known", ""), Some(0.0));

        let second = start(&network, NodeId(2), &voters);
        let knows_leader = |page: &Page| page.value("quorate_leader_known", "") == Some(1.0);
        let pages = [&first, &second].map(|node| page_with(&node.handle(), knows_leader));
        let won: f64 = pages.iter().map(|page| outcome(page, "outcome=\"won\"")).sum();
        assert!(won >= 1.0, "{pages:#?}");
    });
}

/// Application-defined metrics.
struct Own(Histogram);

impl MetricSource for Own {
    fn collect(&self, out: &mut Encoder<'_>) {
        out.counter("shop_orders", "Orders taken", 3);
        out.histogram("shop_order_items", "Items of an order", &self.0);
    }
}

#[test]
fn custom_metrics_are_on_the_same_page() {
    simulate(|| {
        let node = start(&MemNetwork::new(), NodeId(7), &[NodeId(7)]);
        let items = Histogram::of_counts();
        items.observe_count(3);
        node.handle().metrics().add(Own(items));
        let text = node.handle().metrics().render();
        assert!(text.contains("# TYPE shop_orders counter\nshop_orders_total{node=\"n7\"} 3\n"), "{text}");
        assert!(text.contains("shop_order_items_bucket{node=\"n7\",le=\"4.0\"} 1\n"), "{text}");
        assert!(text.contains("shop_order_items_bucket{node=\"n7\",le=\"+Inf\"} 1\n"), "{text}");
        assert!(text.ends_with("# EOF\n"), "{text}");
    });
}

/// Parts of the names of the metrics that a server has, and a node does not.
const OF_SERVERS: &str = "`quorate_session `quorate_group `quorate_comparisons `quorate_replicas `quorate_disk \
    `quorate_available `quorate_fault `quorate_client _repaired_total` `quorate_entries_discarded `quorate_scrubbed \
    `quorate_state_version";

#[test]
fn documentation_matches_the_page() {
    simulate(|| {
        let voters = [1, 2].map(NodeId);
        let addresses = addresses::<2>();
        let mut options = TcpOptions { insecure: true, ..TcpOptions::default() };
        options.overrides.incarnations_in_memory = true;
        let nodes = [0, 1].map(|at| {
            let identity = Identity { cluster: 7, node: voters[at], incarnation: 1_000 + voters[at].0 };
            let tcp = TcpTransport::bind(&addresses[at], identity, options.clone(), log::to_trace()).unwrap();
            tcp.set_peer(voters[1 - at], addresses[1 - at].clone());
            let node = start_over(tcp.sender(), Config::new(voters[at]), &voters);
            tcp.attach(node.handle());
            node.handle().metrics().add(tcp.metrics());
            (node, tcp)
        });
        let handle = nodes[0].0.handle();
        handle.campaign();
        // Only a leader whose follower answers shows all of them.
        let rendered = page_with(&handle, |page| {
            page.value("quorate_follower_lag_entries", "follower=\"n2\"").is_some()
                && page.value("quorate_tcp_round_trip_seconds", "peer=\"n2\"").is_some()
        });
        let server = lone_server().start(Words::default()).unwrap();
        wait_until("the health is known", || server.metrics().render().contains("quorate_available"));
        let rows = |page: Page| page.metrics.into_iter().map(|metric| metric.to_string());
        let of_server = rows(Page::parse(&server.metrics().render()));
        let of_server = of_server.filter(|row| OF_SERVERS.split(' ').any(|name| row.contains(name)));
        let mut rendered: Vec<_> = rows(rendered).chain(of_server).collect();
        let lines = include_str!("../../../../../docs/metrics.md").lines();
        let mut documented: Vec<_> =
            lines.filter(|it| it.starts_with("| `quorate_")).map(|it| it.replace("  ", " ")).collect();
        // This has labels only after an event.
        for rows in [&mut documented, &mut rendered] {
            assert_eq!(rows.extract_if(.., |row| row.contains("quorate_events")).count(), 1);
        }
        assert_eq!(documented, rendered, "let the tables be:\n{}", rendered.join("\n"));
    });
}
