//! A leader's reservations for the calls that other groups' nodes forward to it (see `order/reservations.rs`). Those
//! nodes know neither this group's values nor its free memory.
//!
//! A call is admitted or refused as a whole. A refusal names the commands that need a reservation, and the sender puts
//! fewer of those into each call (`forwarder.rs`). A call with only one of them waits as a local request does.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use crate::base::clock;
use crate::base::limits::RESERVATION_SETTLE_MS;
use crate::catalog::AttemptId;
use crate::command::cross_group::{PREPARE_ID, StepHead};
use crate::command::{Growth, decode_queued_command, transaction_args};
use crate::node::order::memory_usage::MemoryUsage;
use crate::node::order::remote::{REQUEST_FLAG_DIVISIBLE, commands_of_request};
use crate::node::order::reservations::{
    Demand, Outlook, Requester, Reservation, Reservations, Room, SharedReservations,
};
use crate::rt;

use super::local_node::LocalNode;

pub struct CallReservations {
    node: Rc<LocalNode>,
    attached: OnceCell<Attached>,
    /// The effective `maxmemory`; 0 means no limit.
    limit_bytes: Cell<u64>,
    other_members: Cell<u64>,
}

struct Attached {
    reservations: RefCell<Reservations>,
    memory: MemoryUsage,
}

/// The memory that a call may allocate is not available. Holds a byte for each of its commands: 1 if that needs a
/// reservation, otherwise 0.
pub(super) struct NoRoom(pub Vec<u8>);

/// A call's reservation. It ends when this is dropped, also with a call that is cancelled.
pub(super) struct CallReservation {
    owner: Rc<CallReservations>,
    reservation: Option<Reservation>,
    prepared: Vec<AttemptId>,
}

impl CallReservations {
    pub fn new(node: &Rc<LocalNode>) -> Rc<CallReservations> {
        Rc::new(CallReservations {
            node: node.clone(),
            attached: OnceCell::new(),
            limit_bytes: Cell::new(0),
            other_members: Cell::new(0),
        })
    }

    /// Called once, before the cores serve clients.
    pub fn attach(&self, shared: Arc<SharedReservations>, memory: MemoryUsage) {
        self.attached.get_or_init(|| Attached {
            reservations: RefCell::new(Reservations::new(shared, Requester::OtherGroups)),
            memory,
        });
    }

    /// Called about ten times a second. See [`Room`] for the arguments.
    pub fn tick(&self, limit_bytes: u64, other_members: u64) {
        self.limit_bytes.set(limit_bytes);
        self.other_members.set(other_members);
        if let Some(attached) = self.attached.get() {
            attached.reservations.borrow_mut().tick();
        }
    }

    /// Reserves what the commands of an encoded request may allocate. Returns `None` if they need no reservation.
    pub(super) fn reserve(
        self: &Rc<Self>,
        request: &[u8],
    ) -> Result<Option<CallReservation>, NoRoom> {
        let limit_bytes = self.limit_bytes.get();
        // A node of an earlier release would send the same call again and again.
        let is_divisible =
            (request.first()).is_some_and(|flags| flags & REQUEST_FLAG_DIVISIBLE != 0);
        let Some(attached) = self
            .attached
            .get()
            .filter(|_| limit_bytes > 0 && is_divisible)
        else {
            return Ok(None);
        };
        let outlook = Outlook {
            catalog: &self.node.catalog(),
            memory: &attached.memory,
            limit_bytes,
            is_memory_full: self.node.rpc().sequencer.is_memory_full(),
            follower_now_ms: None,
        };
        let mut reservations = attached.reservations.borrow_mut();
        let (demand, needs, prepared) = estimate(&reservations, request, &outlook);
        if demand.is_empty() {
            return Ok(None);
        }
        let room = Room {
            used_bytes: attached.memory.bytes(),
            limit_bytes,
            other_members: self.other_members.get(),
        };
        let reservation = reservations.reserve(demand, room, clock::monotonic_ms());
        Ok(Some(CallReservation {
            reservation: Some(reservation.ok_or(NoRoom(needs))?),
            owner: self.clone(),
            prepared,
        }))
    }

    fn release(&self, reservation: Option<Reservation>) {
        if let Some((attached, reservation)) = self.attached.get().zip(reservation) {
            let used_bytes = attached.memory.bytes();
            (attached.reservations.borrow_mut()).release(reservation, used_bytes);
        }
    }
}

/// The demand of a request's commands, which of them contribute to it (see [`NoRoom`]), and the attempts that those
/// prepare.
fn estimate(
    reservations: &Reservations,
    request: &[u8],
    outlook: &Outlook<'_>,
) -> (Demand, Vec<u8>, Vec<AttemptId>) {
    let (mut demand, mut needs, mut prepared) = (Demand::default(), Vec::new(), Vec::new());
    let mut spans = Vec::new();
    for command in commands_of_request(request).into_iter().flatten() {
        let decoded =
            Growth::may_be_in(command).then(|| decode_queued_command(command, &mut spans));
        let Some((spec, db, args)) = decoded.flatten() else {
            needs.push(0);
            continue;
        };
        match transaction_args(spec, args) {
            None => reservations.add_command(&mut demand, (spec, db, args), outlook),
            Some(exec) => reservations.add_transaction(&mut demand, exec.iter_from(2), outlook),
        }
        let needs_memory = demand.end_request();
        needs.push(needs_memory.into());
        if needs_memory && spec.id == PREPARE_ID {
            prepared.extend(StepHead::decode(args.get(1)).map(|head| head.attempt.id));
        }
    }
    (demand, needs, prepared)
}

impl CallReservation {
    /// Ends the reservation of a call that has its replies. A prepared transaction allocates only when it is finished,
    /// but one whose coordinator is down must not hold up other requests for long.
    pub(super) fn end(self) {
        if self.prepared.is_empty() {
            return;
        }
        rt::spawn(async move {
            let node = &self.owner.node;
            let have_run = || {
                let catalog = node.catalog();
                self.prepared.iter().all(|id| catalog.lock(id).is_none())
            };
            node.wait_until(RESERVATION_SETTLE_MS, have_run).await;
            drop(self);
        });
    }
}

impl Drop for CallReservation {
    fn drop(&mut self) {
        self.owner.release(self.reservation.take());
    }
}
