//! Request routing and access checks.

use std::{
    collections::BTreeSet,
    net::IpAddr,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use serde::Serialize;
use serde_json::Value;

use super::{
    events::Events,
    history::History,
    http::{Method, Request, Response},
    view::{Status, View},
};
use crate::{
    cluster::monitoring::{Observation, Reporter},
    env::{Instant, random_u64, unix_millis},
    health::Condition,
    metadata::OptionalAddress,
    metrics::{self, Metrics},
    services::MetadataStore,
    util::text::hide_quoted,
};

const JSON: &str = "application/json; charset=utf-8";

/// The page template. Styles and script are inlined, so the page fetches only `view.json`.
const PAGE: &str = include_str!("page.html");
const STYLES: &str = include_str!("page.css");
const SCRIPT: &str = concat!(include_str!("plots.js"), include_str!("page.js"));

/// How long `view.json` is cached, so that additional browsers do not cause additional work.
const CACHE_TTL: Duration = Duration::from_millis(900);

/// Serves all pages.
pub(crate) struct Pages {
    reporter: Arc<Reporter>,
    metadata: Arc<MetadataStore>,
    metrics: Metrics,
    history: History,
    events: Events,
    /// The cached `view.json` and when it was computed.
    view_json: Option<(Instant, Bytes)>,
}

impl Pages {
    pub(crate) fn new(reporter: Arc<Reporter>, metadata: Arc<MetadataStore>, metrics: Metrics) -> Self {
        reporter.observe();
        Self {
            reporter,
            metadata,
            metrics,
            history: History::default(),
            events: Events::default(),
            view_json: None,
        }
    }

    pub(super) fn tick(&mut self) {
        if let Some(observed) = self.reporter.observed() {
            self.record(observed);
        }
    }

    /// Adds an observation to the events and the plots.
    fn record(&mut self, observed: Observation) {
        // If this process froze during the collection, the servers responded at very different times.
        if observed.is_outdated() {
            return;
        }
        // This server's own status dates the observation, which may be several seconds old by now.
        let own = observed.status.servers.get(&self.metadata.server.node_id());
        let clock_ms = own.map_or_else(unix_millis, |own| own.clock_ms);
        for server in observed.status.servers.values() {
            self.events.record(server, clock_ms);
        }
        self.history.record(clock_ms, observed);
    }

    pub(super) fn answer(&mut self, request: &Request) -> Response {
        // Applications can register their own metrics, and that code may panic.
        catch_unwind(AssertUnwindSafe(|| self.select(request))).unwrap_or_else(|_| {
            Response::text("500 Internal Server Error", "An internal error occurred (panic).\n")
        })
    }

    fn select(&mut self, request: &Request) -> Response {
        // Probes and metrics skip the host check, because load balancers and scrapers use arbitrary host names.
        match request.path.as_str() {
            "/livez" => return probe(self.reporter.server_status().liveness_failures()),
            "/readyz" => return probe(self.reporter.server_status().readiness_failures()),
            _ if request.method == Method::Options => return Response::method_not_allowed(),
            "/metrics" => {
                let response = Response::text("200 OK", self.metrics.render());
                return Response { content_type: metrics::CONTENT_TYPE, ..response };
            }
            _ => {}
        }
        let Some(host) = &request.host else { return Response::bad_request("it has no `Host` header") };
        if !self.is_own_name(host) {
            return Response::text(
                "421 Misdirected Request",
                "Open this page using an IP address, `localhost`, or the host name of one of the cluster's \
                 servers. Other host names are rejected, because a malicious website could use them to \
                 read the page.\n",
            );
        }
        match request.path.as_str() {
            "/" => page(),
            "/view.json" => json(self.view_json()),
            "/status.json" => json(public_json(&Status::of(&self.reporter, self.reporter.observed()))),
            _ => Response::text(
                "404 Not Found",
                "Page not found. Available pages: /, /metrics, /status.json, /livez and /readyz.\n",
            ),
        }
    }

    fn view_json(&mut self) -> Bytes {
        let now = Instant::now();
        if let Some((since, cached)) = &self.view_json
            && now - *since < CACHE_TTL
        {
            return cached.clone();
        }
        // Record the observation first. After a freeze, a current status must not come with an old plot.
        let observed = self.reporter.observed();
        if let Some(observed) = observed.clone() {
            self.record(observed);
        }
        let own = self.metadata.server.node_id();
        let status = Status::of(&self.reporter, observed);
        let view_json = public_json(&View::of(own, status, &self.reporter, &self.history, &mut self.events));
        self.view_json = Some((now, view_json.clone()));
        view_json
    }

    /// Returns whether it is safe to serve the page under this host name.
    ///
    /// An attacker can make their own host name resolve to this server's address (DNS rebinding). The browser
    /// then treats both sites as the same origin and lets the attacker's scripts read this page. The attack
    /// does not work with an IP address, or with a name that the attacker does not control.
    fn is_own_name(&self, host: &str) -> bool {
        let name = name_of(host);
        let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        let addresses = self.metadata.addresses();
        let mut known = addresses.values().filter_map(OptionalAddress::get);
        let is_server = known.any(|address| name_of(address).eq_ignore_ascii_case(name));
        is_address || name.eq_ignore_ascii_case("localhost") || is_server
    }
}

/// Returns the host without the port.
fn name_of(host: &str) -> &str {
    // The colons in an IPv6 address such as `[::1]` do not separate a port.
    if host.ends_with(']') { host } else { host.rsplit_once(':').map_or(host, |(name, _)| name) }
}

/// Responds to a health probe with `ok`, or with the names of the failing conditions.
fn probe<'a>(failures: impl Iterator<Item = &'a Condition>) -> Response {
    let names: BTreeSet<_> = failures.map(|condition| format!("{}\n", condition.kind)).collect();
    if names.is_empty() {
        Response::text("200 OK", "ok\n")
    } else {
        Response::text("503 Service Unavailable", String::from_iter(names))
    }
}

/// Serializes a page without the application's data, because the dashboard is not authenticated. That data appears
/// only in a [`Failure`](crate::node::Failure), and in the quoted parts of messages.
fn public_json(page: &impl Serialize) -> Bytes {
    fn hide(value: &mut Value) {
        match value {
            Value::String(text) => hide_quoted(text),
            Value::Array(values) => values.iter_mut().for_each(hide),
            Value::Object(fields) => {
                if fields.remove("command").is_some() {
                    fields.remove("message");
                }
                fields.values_mut().for_each(hide);
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
    let mut page = serde_json::to_value(page).unwrap_or_default();
    hide(&mut page);
    page.to_string().into()
}

fn json(body: Bytes) -> Response {
    Response { content_type: JSON, ..Response::text("200 OK", body) }
}

fn page() -> Response {
    // The browser runs only scripts and styles that carry this nonce, so a script injected through a log
    // message, for example, is never executed.
    let number = random_u64();
    let nonce = format!("{number:016x}");
    let page = PAGE.replace("{nonce}", &nonce).replace("{styles}", STYLES).replace("{script}", SCRIPT);
    let headers = format!(
        "Content-Security-Policy: default-src 'none'; style-src 'nonce-{nonce}'; script-src 'nonce-{nonce}'; connect-src 'self'; \
         img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'\r\n"
    );
    Response { content_type: "text/html; charset=utf-8", headers, ..Response::text("200 OK", page) }
}
