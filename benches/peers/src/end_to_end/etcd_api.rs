//! The subset of etcd's gRPC API that the benchmarks use. To avoid a `.proto` compiler, the messages are
//! written by hand, with only the fields in use and etcd's field numbers.

use futures_util::{StreamExt as _, stream};
use tonic::{
    Request, Status, Streaming,
    client::Grpc,
    codegen::http::uri::PathAndQuery,
    transport::{Channel, Endpoint},
};
use tonic_prost::ProstCodec;

/// A client for one server. Clones share the connection.
#[derive(Clone)]
pub(super) struct Client(Grpc<Channel>);

#[derive(Clone, PartialEq, prost::Message)]
struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct PutResponse {}

/// Reads one key. The read is linearizable unless field 7 is set.
#[derive(Clone, PartialEq, prost::Message)]
struct RangeRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    pairs: Vec<KeyValue>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct KeyValue {
    #[prost(bytes = "vec", tag = "5")]
    value: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WatchRequest {
    #[prost(message, optional, tag = "1")]
    create: Option<WatchCreateRequest>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WatchCreateRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    range_end: Vec<u8>,
    #[prost(uint64, tag = "3")]
    start_revision: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WatchResponse {
    #[prost(message, repeated, tag = "11")]
    events: Vec<Event>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Event {
    #[prost(message, optional, tag = "2")]
    pair: Option<KeyValue>,
}

/// The responses to a watch.
pub(super) struct Watch(Streaming<WatchResponse>);

impl Watch {
    /// Waits for the next puts, and returns their values.
    pub(super) async fn next(&mut self) -> Result<Vec<Vec<u8>>, Status> {
        loop {
            let response = self.0.message().await?.ok_or_else(|| Status::aborted("the watch has ended"))?;
            // The first response only confirms the watch.
            if !response.events.is_empty() {
                return Ok(response
                    .events
                    .into_iter()
                    .map(|event| event.pair.unwrap_or_default().value)
                    .collect());
            }
        }
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct StatusRequest {}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(uint64, tag = "4")]
    pub(super) leader: u64,
    #[prost(uint64, tag = "6")]
    pub(super) term: u64,
}

impl StatusResponse {
    pub(super) fn leads(&self) -> bool {
        // 0 means that there is no leader.
        self.leader != 0 && self.header.as_ref().is_some_and(|header| header.member_id == self.leader)
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct ResponseHeader {
    #[prost(uint64, tag = "2")]
    member_id: u64,
}

impl Client {
    /// Connects to a server.
    pub(super) async fn connect(address: &str) -> Result<Self, tonic::transport::Error> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
        Ok(Self(Grpc::new(endpoint.connect().await?)))
    }

    /// Sets a key.
    pub(super) async fn put(&mut self, key: String, value: String) -> Result<(), Status> {
        let request = PutRequest { key: key.into_bytes(), value: value.into_bytes() };
        let _done: PutResponse = self.call("/etcdserverpb.KV/Put", request).await?;
        Ok(())
    }

    /// Reads a key's current value.
    pub(super) async fn read(&mut self, key: String) -> Result<Option<Vec<u8>>, Status> {
        let request = RangeRequest { key: key.into_bytes() };
        let response: RangeResponse = self.call("/etcdserverpb.KV/Range", request).await?;
        Ok(response.pairs.into_iter().next().map(|pair| pair.value))
    }

    /// Watches all keys, from a revision on.
    pub(super) async fn watch_all(&mut self, start_revision: u64) -> Result<Watch, Status> {
        let create = WatchCreateRequest { key: vec![0], range_end: vec![0], start_revision };
        // The watch lasts only as long as the stream of requests.
        let requests = stream::iter([WatchRequest { create: Some(create) }]).chain(stream::pending());
        self.0.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
        let response = self.0.streaming(Request::new(requests), path, ProstCodec::default()).await?;
        Ok(Watch(response.into_inner()))
    }

    /// Asks the server for its leader and its term.
    pub(super) async fn status(&mut self) -> Result<StatusResponse, Status> {
        self.call("/etcdserverpb.Maintenance/Status", StatusRequest {}).await
    }

    async fn call<M, A>(&mut self, path: &'static str, message: M) -> Result<A, Status>
    where
        M: prost::Message + 'static,
        A: prost::Message + Default + 'static,
    {
        self.0.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let codec = ProstCodec::<M, A>::default();
        let response = self.0.unary(Request::new(message), PathAndQuery::from_static(path), codec).await?;
        Ok(response.into_inner())
    }
}
