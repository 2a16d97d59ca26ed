//! Adds servers to the member table and records address changes.

use std::{sync::Arc, time::Duration};

use slog::info;

use super::join::check_clocks;
use crate::{
    group::GroupId,
    health::{Conditions, Kind, event},
    metadata::{
        MemberChange, MemberInfo, MemberReply, MetadataCommand, MetadataReply, NewMember, OptionalAddress,
        ServerId,
    },
    node::RejectionReason,
    protocol::ErrorResponse,
    services::{MetadataStore, Peers, RESPONSE_TIMEOUT, Services, Ticker},
    task::{sleep, timeout},
    util::backoff::BackoffRange,
};

/// Backoff before a server re-registers itself. It is not reset on success, because two servers running from
/// copies of the same directory would then overwrite each other's address at a high rate.
const BACKOFF: BackoffRange = BackoffRange { min: Duration::from_secs(1), max: Duration::from_secs(10) };

/// Registers joining servers, and re-registers this server when its address changes.
pub(crate) struct Registrar {
    metadata: Arc<MetadataStore>,
    peers: Arc<Peers>,
    conditions: Conditions,
    /// Whether this server's settings would make it create a cluster by itself if its directory were empty.
    creates_alone: bool,
}

impl Registrar {
    pub(crate) fn new(services: &Services, creates_alone: bool) -> Self {
        let Services { metadata, peers, conditions, .. } = services.clone();
        Self { metadata, peers, conditions, creates_alone }
    }

    /// Updates this server's address in the metadata whenever it is out of date.
    pub(crate) async fn run(&self, ticker: &Ticker, address: &OptionalAddress, dir_id: u64) {
        let mut backoff = BACKOFF.start();
        let has_moved = || {
            self.metadata
                .snapshot()
                .members
                .get(self.metadata.server)
                .is_some_and(|own| own.address != *address)
        };
        loop {
            ticker
                .when(|| {
                    (self.metadata.has_synced() && has_moved() && self.metadata.has_leader()).then_some(())
                })
                .await;
            match timeout(RESPONSE_TIMEOUT, self.register(NewMember::new(address.clone(), dir_id))).await {
                Some(Ok(_)) => {
                    if let Some(address) = address.get() {
                        info!(self.conditions.logger(), # "membership", "this server has moved to {address} and registered the new address");
                    }
                }
                Some(Err(ErrorResponse::Failed(reason))) => {
                    event!(
                        self.conditions,
                        "address_taken",
                        "this server cannot register its address: {reason}"
                    );
                }
                _ => {}
            }
            sleep(backoff.next()).await;
        }
    }

    /// [Registers](Self::register) a joining server, unless its clock skew is too large.
    pub(crate) async fn serve_join(
        &self,
        new_member: NewMember,
        clock_ms: u64,
    ) -> Result<MemberInfo, ErrorResponse> {
        match check_clocks(clock_ms) {
            Ok(()) => self.register(new_member).await,
            Err(apart) => Err(ErrorResponse::Failed(format!(
                "the clocks of the two machines are {apart:.0?} apart; synchronize them with NTP and \
                 restart this server"
            ))),
        }
    }

    /// Adds a server to the member table, or updates its address. Returns the information it needs to start.
    async fn register(&self, new_member: NewMember) -> Result<MemberInfo, ErrorResponse> {
        if !self.metadata.sync().await {
            return Err(RejectionReason::NoLeader.into());
        }
        self.check_growth(&new_member)?;
        self.check_registration(&new_member).await?;
        let outcome =
            self.metadata.propose(&[MetadataCommand::Members(MemberChange::Register(new_member))]).await;
        let replies = self.metadata.result_of(outcome)?;
        match replies.map_err(|error| ErrorResponse::Failed(error.to_string()))?[..] {
            [MetadataReply::Members(MemberReply::Registered { node })] => Ok(self.member_info(node)),
            [MetadataReply::Members(MemberReply::AddressTaken { by })] => {
                Err(ErrorResponse::AddressTaken(by))
            }
            [MetadataReply::Members(MemberReply::WasRemoved { .. })] => Err(ErrorResponse::Removed),
            _ => Err(ErrorResponse::Unknown),
        }
    }

    /// Fails if this server is alone, and admitting a second server could lead to two clusters.
    fn check_growth(&self, new_member: &NewMember) -> Result<(), ErrorResponse> {
        let members = &self.metadata.snapshot().members;
        if members.iter().count() > 1 || members.node_of(new_member.dir_id).is_some() {
            return Ok(());
        }
        if self.creates_alone {
            return Err(ErrorResponse::Failed(format!(
                "that server is configured to run alone, so it would create a second, empty cluster after losing \
                 its disk; restart it with `join(\"{}\")`, which keeps its data",
                new_member.address.get().unwrap_or_default()
            )));
        }
        match self.conditions.list().into_iter().find(|condition| condition.kind == Kind::RivalCluster) {
            Some(rival) => Err(ErrorResponse::Failed(format!("that server reports: {}", rival.message))),
            None => Ok(()),
        }
    }

    /// Fails if the registration would replace a running server or take its address.
    async fn check_registration(&self, new_member: &NewMember) -> Result<(), ErrorResponse> {
        let NewMember { address, dir_id, .. } = new_member;
        let Some(address) = address.get() else { return Ok(()) };
        let members = &self.metadata.snapshot().members;
        let Some(other) = members.node_at(address) else { return Ok(()) };
        let known = members.node_of(*dir_id);
        if known == Some(other) || !self.peers.is_running(GroupId::METADATA, other).await {
            return Ok(());
        }
        if self.metadata.address_of(other).as_deref() == Some(address) {
            return Err(ErrorResponse::Failed(format!(
                "{other} is running at {address}; give each server its own `advertise` address"
            )));
        }
        // The other server has moved and will register its new address shortly. Until then, make a new server
        // at the old address retry, because the member table would mistake it for the other server's
        // replacement.
        if known.is_none() { Err(RejectionReason::NoLeader.into()) } else { Ok(()) }
    }

    /// Returns the startup information for the server registered as `node`.
    fn member_info(&self, node: ServerId) -> MemberInfo {
        let addresses = self.metadata.latest_addresses();
        let skipped = self.metadata.snapshot().groups.group(GroupId::MAIN).map(|main| main.skipped.clone());
        MemberInfo {
            node,
            initial_members: self.metadata.initial_members.clone(),
            addresses,
            skipped: skipped.unwrap_or_default(),
            initial_state: self.metadata.initial_state.clone(),
            has_had_peers: true,
        }
    }
}
