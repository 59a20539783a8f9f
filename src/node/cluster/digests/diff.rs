//! `RAFT DIFF`: names the keys that differ between the members of a group. The leader logs a request for a listing of
//! each slice, so the members are compared at the same log position while clients keep writing.
//!
//! - `KeyDigests` (31): a log index (u64), and the leader's checksum of that listing (u64). The response is empty if the
//!   node lacks the listing, 0 if its checksum is the same, and otherwise 1 and the listing.
//! - `DiffKeys` (32): the most keys to name (u64). The response is the reply to the client, in RESP3.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use futures::future::join_all;

use crate::base::address::NodeAddress;
use crate::base::error::{ErrorCode, Unavailable};
use crate::base::limits::DIGEST_ENTRY_TIMEOUT_MS;
use crate::base::payload::Payload;
use crate::base::retry::Deadline;
use crate::data::keyspace::{DigestRequest, KeyDigest, ScanOrderRange};
use crate::net::resp::{Error, Failure, Protocol, Reply, encode, translate};
use crate::node::cluster::reply::{bulk_string, map_reply};
use crate::raft::PeerCall;
use crate::raft::response::{OK, error, ok, parse_error, parse_ok};
use crate::rt::{self, net};
use crate::shard::CATALOG_DB;

use super::calls::{CALL_TIMEOUT, DigestPeers};
use super::listings::decode_keys;

const POLL_INTERVAL: Duration = Duration::from_millis(1);
const TIMEOUT: Duration = Duration::from_millis(DIGEST_ENTRY_TIMEOUT_MS);

/// Makes a slice as small as one segment of the densest table, which a shard hashes in about a millisecond.
const EXTRA_PREFIX_BITS: u8 = 2;

/// For each database and key, the members that do not have the majority's state of it; all, if there is no majority.
type Differences = BTreeMap<(u8, Vec<u8>), Vec<usize>>;

impl DigestPeers {
    /// Runs `RAFT DIFF` on the leader, and returns its reply.
    ///
    /// # Errors
    /// There is no leader or no second member with data, or a member does not report its listing in time.
    pub async fn diff(
        self: Rc<Self>,
        keys_max: u64,
        protocol: Protocol,
    ) -> Result<Reply<'static>, Failure> {
        let request = [&[PeerCall::DiffKeys as u8][..], &keys_max.to_le_bytes()].concat();
        let response = match self.group.status() {
            status if status.is_leader => self.handle_diff(request.into()).await,
            status => {
                let leader = status
                    .leader
                    .and_then(|leader| self.group.address_of(leader));
                let response = self
                    .transport
                    .call(&leader.ok_or(Unavailable::NoLeader)?, request.into());
                response.await.map_err(|error| {
                    ErrorCode::TryAgain.with(format!("cannot ask the leader: {error}"))
                })?
            }
        };
        match parse_ok(&response) {
            Some(reply) => Ok(Reply::Raw(translate(reply, protocol).into())),
            None => Err(
                parse_error(&response).map_or(Unavailable::NoLeader.into(), |text| {
                    Failure::from_text(&text)
                }),
            ),
        }
    }

    pub(super) async fn handle_diff(self: Rc<Self>, request: Bytes) -> Bytes {
        let Some(keys_max) = (&request[1..]).read_u64() else {
            return error("truncated request");
        };
        if self.is_diff_running.replace(true) {
            return error(&Unavailable::Busy("another RAFT DIFF is running").to_string());
        }
        let result = self.diff_as_leader(keys_max as usize).await;
        self.is_diff_running.set(false);
        result.map_or_else(
            |reason| error(&reason.to_string()),
            |reply| {
                let mut response = vec![OK];
                encode(&reply, Protocol::Resp3, &mut response);
                response.into()
            },
        )
    }

    async fn diff_as_leader(&self, keys_max: usize) -> Result<Reply<'static>, Failure> {
        let state = self.group.state();
        let (mut compared, mut unreachable) = (Vec::<NodeAddress>::new(), Vec::new());
        for one in state.members.iter().filter(|one| !one.member.is_witness) {
            let address = one.member.address.parse().map_err(|_| Error::SYNTAX)?;
            match one.member.id == state.node_id {
                true => compared.insert(0, address),
                false if one.is_reachable => compared.push(address),
                false => unreachable.push(address),
            }
        }
        if compared.len() < 2 {
            return Err(Error::from_static(
                "ERR no other member with data is reachable, so there is nothing to compare",
            )
            .into());
        }
        let (mut differences, mut start) = (Differences::new(), Some(0));
        // One key more than is asked for shows that there are more, and one entry may be the catalog.
        while let Some(position) = start.filter(|_| differences.len() <= keys_max.saturating_add(1))
        {
            let prefix_bits = self.digests.state.borrow().prefix_bits_min + EXTRA_PREFIX_BITS;
            let slice = ScanOrderRange::starting_at(position, prefix_bits);
            differences.append(&mut self.diff_slice(slice, &compared[1..]).await?);
            start = slice.end();
        }
        let names = |members: &[usize]| {
            Reply::Array(
                members
                    .iter()
                    .map(|member| bulk_string(compared[*member].client()))
                    .collect(),
            )
        };
        let catalog = differences
            .remove(&(CATALOG_DB, Vec::new()))
            .unwrap_or_default();
        let keys = differences
            .iter()
            .take(keys_max)
            .map(|((db, key), members)| {
                Reply::Array(vec![
                    Reply::Int((*db).into()),
                    Reply::bulk_owned(&key[..]),
                    names(members),
                ])
            });
        Ok(map_reply([
            ("keys", Reply::Array(keys.collect())),
            ("more", Reply::int_from_bool(differences.len() > keys_max)),
            ("catalog", names(&catalog)),
            ("compared", names(&Vec::from_iter(0..compared.len()))),
            (
                "unreachable",
                Reply::Array(
                    unreachable
                        .iter()
                        .map(|one| bulk_string(one.client()))
                        .collect(),
                ),
            ),
        ]))
    }

    async fn diff_slice(
        &self,
        slice: ScanOrderRange,
        peers: &[NodeAddress],
    ) -> Result<Differences, Failure> {
        let after = self.sequencer.position().index;
        let deadline = Deadline::in_ms(TIMEOUT.as_millis() as u64);
        self.sequencer.request_digest(DigestRequest::EachKey(slice));
        let (index, checksum, own) = loop {
            let found = self.digests.listings.read(|listing| {
                let is_requested = listing.index > after && listing.slice == slice;
                is_requested.then(|| (listing.index, listing.checksum(), listing.keys.clone()))
            });
            match found {
                Some(found) => break found,
                None if self.group.is_leader() && !deadline.has_passed() => {
                    rt::sleep(POLL_INTERVAL).await
                }
                None => {
                    let message = "the leader has changed, or its log makes no progress";
                    return Err(ErrorCode::TryAgain.with(message).into());
                }
            }
        };
        let fetched = join_all(
            peers
                .iter()
                .map(|peer| self.fetch_listing(peer, index, checksum)),
        )
        .await;
        let fetched: Vec<Option<Vec<KeyDigest>>> = fetched.into_iter().collect::<Result<_, _>>()?;
        if fetched.iter().all(Option::is_none) {
            return Ok(Differences::new());
        }
        let others = fetched
            .iter()
            .map(|listing| listing.as_deref().unwrap_or(&own));
        Ok(find_differences(&Vec::from_iter(
            std::iter::once(&own[..]).chain(others),
        )))
    }

    /// A peer's listing at log index `index`, or `None` if it has this checksum.
    async fn fetch_listing(
        &self,
        peer: &NodeAddress,
        index: u64,
        checksum: u64,
    ) -> Result<Option<Vec<KeyDigest>>, Failure> {
        let deadline = Deadline::in_ms(TIMEOUT.as_millis() as u64);
        let mut request = vec![PeerCall::KeyDigests as u8];
        request.put_u64_le(index);
        request.put_u64_le(checksum);
        while !deadline.has_passed() {
            let response = net::with_timeout(
                CALL_TIMEOUT,
                self.transport.call(peer, request.clone().into()),
            )
            .await;
            match response.and_then(Result::ok).as_deref().and_then(parse_ok) {
                Some([0]) => return Ok(None),
                Some([1, keys @ ..]) if let Some(keys) = decode_keys(keys) => {
                    return Ok(Some(keys));
                }
                _ => rt::sleep(POLL_INTERVAL).await,
            }
        }
        let peer = peer.client();
        Err(ErrorCode::TryAgain
            .with(format!("{peer} lags, or does not respond"))
            .into())
    }

    pub(super) fn handle_key_digests(&self, mut request: &[u8]) -> Bytes {
        let (Some(index), Some(checksum)) = (request.read_u64(), request.read_u64()) else {
            return error("truncated request");
        };
        let response = self.digests.listings.read(|listing| {
            let differs = listing.checksum() != checksum;
            let mut response = (listing.index == index).then(|| vec![OK, differs.into()])?;
            if differs {
                listing.encode_keys(&mut response);
            }
            Some(response.into())
        });
        response.unwrap_or_else(ok)
    }
}

pub(super) fn find_differences(listings: &[&[KeyDigest]]) -> Differences {
    let mut checksums = BTreeMap::<(u8, &[u8]), Vec<Option<u64>>>::new();
    for (member, listing) in listings.iter().enumerate() {
        for KeyDigest { db, key, checksum } in *listing {
            let by_member = checksums
                .entry((*db, key))
                .or_insert_with(|| vec![None; listings.len()]);
            by_member[member] = Some(*checksum);
        }
    }
    checksums.retain(|_, by_member| BTreeSet::from_iter(by_member.iter()).len() > 1);
    let minority = |by_member: &[Option<u64>]| {
        let count = |member: usize| {
            by_member
                .iter()
                .filter(|other| **other == by_member[member])
                .count()
        };
        Vec::from_iter((0..by_member.len()).filter(|member| 2 * count(*member) <= by_member.len()))
    };
    let differing = checksums.iter();
    differing
        .map(|((db, key), by_member)| ((*db, key.to_vec()), minority(by_member)))
        .collect()
}
