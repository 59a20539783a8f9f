//! Anti-entropy: two nodes compare their keys slice by slice, in scan order, and exchange what differs.

use std::cmp::Ordering;
use std::rc::Rc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use xxhash_rust::xxh3::xxh3_64;

use crate::clock;
use crate::eventual::{Asked, Item, Stamp, items};
use crate::keyspace::OrderSlice;
use crate::limits::{
    EVENTUAL_BYTES_PER_MS, EVENTUAL_CALL_BYTES_SOFT, EVENTUAL_COMPARE_AGAIN_MS,
    EVENTUAL_COMPARE_MS, EVENTUAL_SLICE_KEYS, EVENTUAL_SLICE_PAUSE_MS,
};
use crate::rt;

use super::exchange::{COMPARE, END, Exchange, FETCH, TAKE, put_place};
use super::peer::Peer;

/// Slices are 2^20 at most: one has a key or two then.
const CUTS_MAX: u8 = 20;

/// What one node lacks, or has otherwise: the keys to be brought, and those to be given.
fn differences(own: &[Item], theirs: &[Item]) -> (Vec<Item>, Vec<Item>) {
    let (mut brought, mut given) = (Vec::new(), Vec::new());
    let (mut own, mut theirs) = (own.iter().peekable(), theirs.iter().peekable());
    loop {
        let order = match (own.peek(), theirs.peek()) {
            (None, None) => return (brought, given),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(one), Some(other)) => (one.db, one.place).cmp(&(other.db, other.place)),
        };
        match order {
            Ordering::Less => given.extend(own.next()),
            Ordering::Greater => brought.extend(theirs.next()),
            Ordering::Equal => {
                if let (Some(one), Some(other)) = (own.next(), theirs.next())
                    && one.mark != other.mark
                {
                    // Of one write, each may know something that was added to it.
                    given.extend(one.may_tell(other).then_some(one));
                    brought.extend(other.may_tell(one).then_some(other));
                }
            }
        }
    }
}

/// The places of as many items as one call takes, and their bytes.
fn next_places(items: &mut &[Item]) -> Option<(Bytes, usize)> {
    let (mut places, mut bytes) = (BytesMut::new(), 0);
    while let Some((item, rest)) = items.split_first()
        && (places.is_empty() || bytes + item.bytes as usize <= EVENTUAL_CALL_BYTES_SOFT)
    {
        put_place(&mut places, item.db, item.place);
        bytes += item.bytes as usize;
        *items = rest;
    }
    (!places.is_empty()).then(|| (places.freeze(), bytes))
}

/// A list in order, and a number that stands for all of it.
fn sorted(lists: &[Vec<u8>]) -> (Vec<Item>, u64) {
    let mut all: Vec<Item> = lists.iter().flat_map(|list| items(list)).collect();
    all.sort_unstable();
    let mut marks = Vec::with_capacity(all.len() * 16);
    for item in &all {
        marks.extend_from_slice(&item.place.to_le_bytes());
        marks.extend_from_slice(&item.mark.to_le_bytes());
    }
    (all, xxh3_64(&marks))
}

impl Exchange {
    /// Begins to compare with the member that needs it most, if one does.
    pub(super) fn compare_when_due(self: &Rc<Self>, peers: &[Rc<Peer>], now_ms: u64) {
        let since = |ms: u64| now_ms.saturating_sub(ms);
        let is_due = |peer: &&Rc<Peer>| {
            // One that has the data comes first.
            let may_help = !self.is_loading.get() || !peer.is_loading.get();
            let is_late = since(peer.compared_ms.get()) >= EVENTUAL_COMPARE_MS;
            let is_needed = peer.has_gap.get() || is_late || peer.compared_ms.get() == 0;
            peer.is_heard(now_ms)
                && may_help
                && is_needed
                && since(peer.tried_ms.get()) >= EVENTUAL_COMPARE_AGAIN_MS
        };
        let next = peers.iter().filter(is_due);
        let Some(peer) = next.min_by_key(|peer| peer.compared_ms.get()).cloned() else {
            return;
        };
        if self.is_comparing.replace(true) {
            return;
        }
        let exchange = self.clone();
        rt::spawn(async move {
            peer.tried_ms.set(clock::steady_ms());
            let is_in_haste = peer.has_gap.replace(false) || exchange.is_loading.get();
            if exchange.compare(&peer, is_in_haste).await.is_none() {
                peer.has_gap.set(true);
            }
            exchange.is_comparing.set(false);
        });
    }

    /// Compares everything with a member. `None` where that did not come to its end.
    async fn compare(&self, peer: &Peer, is_in_haste: bool) -> Option<()> {
        let (began_ms, theirs) = (clock::steady_ms(), peer.forgotten.get());
        let since = self.forgotten.get().max(theirs);
        // From small slices to such as take their time: how many keys there are on both sides shows on the way.
        let (mut start, mut cuts) = (Some(0), CUTS_MAX);
        while let Some(at) = start {
            let slice = OrderSlice::beginning_at(at, cuts);
            let (keys, bytes) = self.compare_slice(peer, slice, since).await?;
            start = slice.end();
            if keys > 2 * EVENTUAL_SLICE_KEYS {
                cuts = (cuts + 1).min(CUTS_MAX);
            } else if keys < EVENTUAL_SLICE_KEYS / 2 {
                cuts = cuts.saturating_sub(1);
            }
            let pause_ms = match is_in_haste {
                true => 0,
                false => EVENTUAL_SLICE_PAUSE_MS,
            };
            rest(pause_ms, bytes).await;
        }
        let took_ms = clock::steady_ms().saturating_sub(began_ms);
        self.call(peer, END, &took_ms.to_le_bytes()).await?;
        peer.compared_ms.set(began_ms);
        // All that it has is here: what it has forgotten may be forgotten here, too.
        self.forgotten.set(self.forgotten.get().max(theirs));
        if self.is_loading.replace(false) {
            tracing::info!(
                "eventual databases: initial sync from node {} complete",
                peer.id
            );
        }
        Some(())
    }

    /// Answers how many keys there were, and how many bytes had to go.
    async fn compare_slice(
        &self,
        peer: &Peer,
        slice: OrderSlice,
        since: Stamp,
    ) -> Option<(usize, usize)> {
        let (own, digest) = sorted(&self.ask(Asked::List(slice, since)).await?);
        let mut question = Vec::new();
        for number in [slice.code(), since.0, digest] {
            question.extend_from_slice(&number.to_le_bytes());
        }
        let answer = self.call(peer, COMPARE, &question).await?;
        let Some((1, list)) = answer.split_first() else {
            return Some((own.len(), 0));
        };
        let (theirs, _) = sorted(&[list.to_vec()]);
        let (brought, given) = differences(&own, &theirs);
        let (mut brought, mut given, mut all) = (&brought[..], &given[..], 0);
        // First what is known here: it may change with what comes.
        while let Some((places, bytes)) = next_places(&mut given) {
            let records = self.ask(Asked::Fetch(places)).await?.concat();
            self.call(peer, TAKE, &records).await?;
            rest(0, bytes).await;
            all += bytes;
        }
        while let Some((places, bytes)) = next_places(&mut brought) {
            let records = self.call(peer, FETCH, &places).await?;
            self.ask(Asked::Take(records)).await?;
            rest(0, bytes).await;
            all += bytes;
        }
        Some((own.len().max(theirs.len()), all + list.len()))
    }

    /// What there is here in the slice that a member compares, where that is not the same.
    pub(super) async fn list_for(&self, mut question: Bytes) -> Option<Vec<u8>> {
        let slice = OrderSlice::of_code(question.try_get_u64_le().ok()?)?;
        let since = Stamp(question.try_get_u64_le().ok()?);
        let theirs = question.try_get_u64_le().ok()?;
        let lists = self.ask(Asked::List(slice, since)).await?;
        let (_, digest) = sorted(&lists);
        if digest == theirs {
            return Some(vec![0]);
        }
        let mut answer = vec![1];
        lists.iter().for_each(|list| answer.extend_from_slice(list));
        Some(answer)
    }

    /// A member has compared everything with this node.
    pub(super) fn end_for(&self, peer: Option<&Peer>, took: &Bytes) -> Option<Vec<u8>> {
        let took_ms = u64::from_le_bytes(*took.first_chunk()?);
        if let Some(peer) = peer {
            let began_ms = clock::steady_ms().saturating_sub(took_ms);
            peer.compared_ms.set(peer.compared_ms.get().max(began_ms));
        }
        Some(Vec::new())
    }
}

/// Pauses for so long, and as long as so many bytes may take.
async fn rest(pause_ms: u64, bytes: usize) {
    let ms = pause_ms + (bytes / EVENTUAL_BYTES_PER_MS) as u64;
    if ms > 0 {
        rt::sleep(Duration::from_millis(ms)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_differs_goes_to_whoever_lacks_it() {
        let item = |place: u64, written: u64, mark: u64| Item {
            db: 14,
            place,
            written: Stamp(written),
            mark,
            bytes: 200_000,
        };
        let own = [item(1, 1, 1), item(2, 1, 1), item(3, 5, 2), item(4, 5, 1)];
        let theirs = [item(2, 1, 1), item(3, 4, 1), item(4, 5, 2), item(9, 1, 1)];
        let (brought, given) = differences(&own, &theirs);
        let places = |items: &[Item]| items.iter().map(|one| one.place).collect::<Vec<_>>();
        assert_eq!(
            (places(&brought), places(&given)),
            (vec![4, 9], vec![1, 3, 4])
        );
        let mut rest = &given[..];
        let calls = std::iter::from_fn(|| next_places(&mut rest));
        assert_eq!(calls.count(), 3);
    }
}
