//! This node's part in the sync: it pushes changes, tracks the peers' clocks, and decides when the initial sync is done.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::{BufMut, Bytes, BytesMut};
use futures::channel::oneshot;
use futures::future::LocalBoxFuture;

use crate::clock;
use crate::eventual::{Asked, Stamp};
use crate::limits::{
    EVENTUAL_AWAY_MS_MAX, EVENTUAL_CLOCK_OFF_MS, EVENTUAL_GONE_MAX, EVENTUAL_SIGN_MS,
    EVENTUAL_START_MS,
};
use crate::raft::{Group, Transport};
use crate::rt::{self, Parker};

use super::clocks::{Offset, median};
use super::peer::{Head, Peer};

/// First byte of a call between nodes that is for this.
pub const EVENTUAL: u8 = 72;

pub(super) const TAKE: u8 = 1;
pub(super) const COMPARE: u8 = 2;
pub(super) const FETCH: u8 = 3;
pub(super) const END: u8 = 4;

/// Questions for all cores of this node, and where their answers go: one from each.
pub type Questions = Vec<(Asked, oneshot::Sender<Vec<Vec<u8>>>)>;

/// What every core is to know.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct News {
    /// The shared time less the steady clock's, in ms.
    pub offset: Offset,
    pub has_peers: bool,
    /// The data is not here yet.
    pub is_loading: bool,
    /// A member has no room for more.
    pub is_full: bool,
    /// This node has forgotten deletes up to here, and some node up to there.
    pub forgotten: Stamp,
    pub ground: Stamp,
    /// Deletes that were there before are everywhere: the steady clock, in ms.
    pub before_ms: u64,
}

pub struct Exchange {
    pub(super) group: Group,
    pub(super) transport: Transport,
    parker: Parker,
    pub(super) peers: RefCell<BTreeMap<u64, Rc<Peer>>>,
    /// The membership that these are of.
    membership: Cell<Option<u64>>,
    questions: RefCell<Questions>,
    is_on: Cell<bool>,
    /// Since when, and whether the data is still to come.
    on_since_ms: Cell<u64>,
    pub(super) is_loading: Cell<bool>,
    pub(super) is_comparing: Cell<bool>,
    pub(super) forgotten: Cell<Stamp>,
    /// Deletes that each core remembers, and whether it is full.
    cores: RefCell<BTreeMap<usize, (usize, bool)>>,
    /// Where there are too many of them: what came before this is forgotten, whoever is away.
    squeezed_ms: Cell<u64>,
    is_told_off: Cell<bool>,
}

impl Exchange {
    pub fn new(group: Group, transport: Transport, parker: Parker) -> Exchange {
        Exchange {
            group,
            transport,
            parker,
            peers: RefCell::default(),
            membership: Cell::new(None),
            questions: RefCell::default(),
            is_on: Cell::new(false),
            on_since_ms: Cell::new(0),
            is_loading: Cell::new(true),
            is_comparing: Cell::new(false),
            forgotten: Cell::default(),
            cores: RefCell::default(),
            squeezed_ms: Cell::new(0),
            is_told_off: Cell::new(false),
        }
    }

    /// There are eventual databases from now on, or none any more.
    pub fn turn(&self, is_on: bool) {
        if self.is_on.replace(is_on) != is_on {
            self.on_since_ms.set(clock::steady_ms());
            self.is_loading.set(true);
        }
    }

    /// Takes the questions for this node's cores: the main task was woken for them.
    pub fn take_questions(&self) -> Questions {
        self.questions.take()
    }

    pub fn has_questions(&self) -> bool {
        !self.questions.borrow().is_empty()
    }

    /// Asks every core. Nothing comes where the node stops.
    pub(super) async fn ask(&self, asked: Asked) -> Option<Vec<Vec<u8>>> {
        let (answer, answered) = oneshot::channel();
        self.questions.borrow_mut().push((asked, answer));
        self.parker.notify();
        answered.await.ok()
    }

    /// A core has forgotten deletes up to here, remembers so many, and is full or not.
    pub fn note_core(&self, core: usize, forgotten: Stamp, held: (usize, bool)) {
        self.forgotten.set(self.forgotten.get().max(forgotten));
        self.cores.borrow_mut().insert(core, held);
    }

    fn follow_members(&self) {
        let membership = self.group.membership_index();
        if self.membership.replace(membership) == membership {
            return;
        }
        let state = self.group.state();
        let others = state.members.into_iter().map(|one| one.member);
        let others = others.filter(|one| one.id != state.node_id && !one.is_witness);
        let mut peers = self.peers.borrow_mut();
        let mut before = std::mem::take(&mut *peers);
        for other in others {
            let Ok(address) = other.address.parse() else {
                continue;
            };
            let known = before.remove(&other.id);
            let known = known.filter(|peer| peer.address == address);
            let peer = known.unwrap_or_else(|| Rc::new(Peer::new(other.id, address)));
            peers.insert(other.id, peer);
        }
    }

    pub(super) fn each(&self) -> Vec<Rc<Peer>> {
        self.peers.borrow().values().cloned().collect()
    }

    /// Sends records to all members.
    pub fn push(self: &Rc<Self>, records: &Bytes) {
        for peer in self.each() {
            peer.add(records.clone());
            self.send_on(&peer);
        }
    }

    fn send_on(self: &Rc<Self>, peer: &Rc<Peer>) {
        if !peer.is_running.replace(true) {
            rt::spawn(self.clone().run(peer.clone()));
        }
    }

    /// Makes the calls to a member, as long as something waits for it.
    async fn run(self: Rc<Self>, peer: Rc<Peer>) {
        let mut records = Vec::new();
        while peer.next(&mut records).is_some() {
            peer.sent_ms.set(clock::steady_ms());
            let sent = self.call(&peer, TAKE, &records).await;
            records.clear();
            if sent.is_none() {
                peer.drop_waiting();
                break;
            }
        }
        peer.is_running.set(false);
    }

    fn head(&self, kind: u8) -> Head {
        Head {
            kind,
            now_ms: clock::now_ms(),
            forgotten: self.forgotten.get(),
            is_loading: self.is_loading.get(),
            is_full: self.cores.borrow().values().any(|(_, is_full)| *is_full),
        }
    }

    /// Calls a member. `None` where it did not answer, or not as it should.
    pub(super) async fn call(&self, peer: &Peer, kind: u8, payload: &[u8]) -> Option<Bytes> {
        let mut request = vec![EVENTUAL];
        self.head(kind).put(&mut request);
        request.extend_from_slice(payload);
        let answer = self.transport.call_apart(&peer.address, request.into());
        let answer = answer.await.inspect_err(|error| {
            tracing::debug!("eventual databases: {}: {error}", peer.address);
        });
        let mut answer = answer.ok()?;
        let head = Head::read(&mut answer).filter(|head| head.kind == 0)?;
        peer.hear(&head);
        Some(answer)
    }

    /// Answers a call of a member.
    pub fn serve(self: Rc<Self>, from: u64, mut call: Bytes) -> LocalBoxFuture<'static, Bytes> {
        Box::pin(async move {
            let head = Head::read(&mut call);
            let peer = self.peers.borrow().get(&from).cloned();
            if let (Some(peer), Some(head)) = (&peer, &head) {
                peer.hear(head);
            }
            let served = match head.map(|head| head.kind).filter(|_| self.is_on.get()) {
                Some(TAKE) => {
                    let taken = self.ask(Asked::Take(call)).await;
                    taken.map(|_| Vec::new())
                }
                Some(COMPARE) => self.list_for(call).await,
                Some(FETCH) => { self.ask(Asked::Fetch(call)).await }.map(|all| all.concat()),
                Some(END) => self.end_for(peer.as_deref(), &call),
                _ => None,
            };
            let mut answer = Vec::new();
            // Another kind than 0: it was not served.
            self.head(if served.is_some() { 0 } else { u8::MAX })
                .put(&mut answer);
            answer.extend(served.unwrap_or_default());
            answer.into()
        })
    }

    /// About ten times a second: what every core is to know.
    pub fn tick(self: &Rc<Self>) -> News {
        let now_ms = clock::steady_ms();
        if !self.is_on.get() {
            return News::default();
        }
        self.follow_members();
        let peers = self.each();
        for peer in &peers {
            if now_ms.saturating_sub(peer.sent_ms.get()) >= EVENTUAL_SIGN_MS {
                peer.add(Bytes::new());
                self.send_on(peer);
            }
        }
        self.look_whether_loaded(&peers, now_ms);
        self.compare_when_due(&peers, now_ms);
        let grounds = peers.iter().map(|peer| peer.forgotten.get());
        News {
            offset: self.offset(&peers, now_ms),
            has_peers: !self.group.standing().alone,
            is_loading: self.is_loading.get(),
            is_full: peers
                .iter()
                .any(|peer| peer.is_full.get() && peer.is_heard(now_ms)),
            forgotten: self.forgotten.get(),
            ground: grounds.fold(self.forgotten.get(), Stamp::max),
            before_ms: self.forgets_before(&peers, now_ms),
        }
    }

    /// The median of all clocks. Names those that are off.
    fn offset(&self, peers: &[Rc<Peer>], now_ms: u64) -> Offset {
        let own = clock::now_ms() as Offset - now_ms as Offset;
        let clocks = peers.iter().filter_map(|peer| peer.clock.get());
        let middle = median(clocks.chain([own]).collect());
        let look = |name: &str, clock: Offset, is_told: &Cell<bool>| {
            let is_off = clock.abs_diff(middle) > EVENTUAL_CLOCK_OFF_MS;
            if is_off && !is_told.replace(is_off) {
                let by_s = (clock - middle) as f64 / 1000.0;
                tracing::warn!(
                    "clock skew detected: the clock of {name} is off by {by_s:.1} s; synchronize it"
                );
            }
            is_told.set(is_off);
        };
        look("this node", own, &self.is_told_off);
        for peer in peers {
            if let Some(clock) = peer.clock.get() {
                let name = format!("node {} ({})", peer.id, peer.address);
                look(&name, clock, &peer.is_told_off);
            }
        }
        middle
    }

    /// A node that has begun serves once it has the data of another one ([`Exchange::compare_when_due`]), or nobody
    /// has any, or nobody can be asked.
    fn look_whether_loaded(&self, peers: &[Rc<Peer>], now_ms: u64) {
        if !self.is_loading.get() {
            return;
        }
        let waited_ms = now_ms.saturating_sub(self.on_since_ms.get());
        let has_none = |peer: &Rc<Peer>| peer.heard_ms.get() > 0 && peer.is_loading.get();
        let nobody_has = !peers.is_empty() && peers.iter().all(has_none);
        let is_late = waited_ms > EVENTUAL_START_MS && !self.is_comparing.get();
        if self.group.standing().alone || nobody_has || is_late {
            self.is_loading.set(false);
        }
    }

    /// Deletes that came before are forgotten, by the steady clock.
    fn forgets_before(&self, peers: &[Rc<Peer>], now_ms: u64) -> u64 {
        if self.is_loading.get() {
            return 0;
        }
        let compared = peers.iter().map(|peer| peer.compared_ms.get()).min();
        let everywhere_ms = compared.unwrap_or(now_ms);
        if !self.group.standing().has_quorum {
            return everywhere_ms;
        }
        let away_ms = now_ms.saturating_sub(EVENTUAL_AWAY_MS_MAX);
        let before_ms = everywhere_ms.max(away_ms).max(self.squeezed_ms.get());
        if self.gone_count() > EVENTUAL_GONE_MAX {
            let squeezed_ms = before_ms + now_ms.saturating_sub(before_ms) / 100;
            self.squeezed_ms.set(squeezed_ms);
        }
        before_ms
    }

    fn gone_count(&self) -> usize {
        self.cores.borrow().values().map(|(gone, _)| gone).sum()
    }

    /// What `INFO` says of the members.
    pub fn view(&self) -> Vec<(String, String)> {
        let now_ms = clock::steady_ms();
        let peers = self.each();
        let offset = self.offset(&peers, now_ms);
        let own = clock::now_ms() as Offset - now_ms as Offset;
        let ago_s = |ms: u64| match ms {
            0 => -1,
            ms => (now_ms.saturating_sub(ms) / 1000) as i64,
        };
        let mut fields = vec![
            (
                "eventual_loading".into(),
                u8::from(self.is_loading.get()).to_string(),
            ),
            ("eventual_clock_off_ms".into(), (own - offset).to_string()),
        ];
        for (at, peer) in peers.iter().enumerate() {
            let clock = peer.clock.get().map_or(0, |clock| clock - offset);
            let said = format!(
                "id={},address={},waiting_bytes={},complete={},full={},heard_s={},compared_s={},clock_off_ms={clock}",
                peer.id,
                peer.address,
                peer.waiting_bytes(),
                u8::from(!peer.has_gap.get()),
                u8::from(peer.is_full.get()),
                ago_s(peer.heard_ms.get()),
                ago_s(peer.compared_ms.get()),
            );
            fields.push((format!("eventual_member{at}"), said));
        }
        fields
    }
}

/// Places as [`Asked::Fetch`] has them.
pub(super) fn put_place(out: &mut BytesMut, db: u8, place: u64) {
    out.put_u8(db);
    out.put_u64_le(place);
}
