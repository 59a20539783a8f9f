//! Limits of the leases on the ACL users (`node/groups/user_leases/`).

/// For how long after a renewal a node trusts its users. A change of the users waits this long for a node that has just
/// failed. It is longer than an election, so that clients rarely wait for a renewal.
pub const USER_LEASE_MS: u64 = 2000;

/// The same for the leader that has granted the lease, with a margin for clocks that run at different rates.
pub const USER_LEASE_MS_AT_GRANTOR: u64 = USER_LEASE_MS + USER_LEASE_MS / 40;

/// How long a leader delays a renewal while the users do not change.
pub const USER_LEASE_POLL_MS: u64 = 500;

/// The age from which a lease should have been renewed.
pub const USER_LEASE_OVERDUE_MS: u64 = 1000;

/// A node whose lease has been overdue for this long counts as cut off, and serves what needs no quorum by the users
/// that it has. A node that runs all the time gets there before its lease ends, so only one that has just started or
/// resumed makes such requests wait.
pub const USER_LEASE_CUT_OFF_MS: u64 = 800;

const _: () = assert!(USER_LEASE_OVERDUE_MS + USER_LEASE_CUT_OFF_MS < USER_LEASE_MS);

/// The longest pause between two attempts to renew a lease.
pub const USER_LEASE_RETRY_MS: u64 = 100;

/// How long a node waits for its cores to adopt new users before it renews its lease without confirming them.
pub const USER_LEASE_ADOPTION_WAIT_MS: u64 = 100;

/// For how long a node tries to reach a group's leader about a change of the users. It is longer than an election.
pub const USERS_SETTLE_TIMEOUT_MS: u64 = 2500;

/// For how long a core remembers the users that it has replaced. By then every lease on them has ended, also if an
/// election has come between.
pub const FORMER_USERS_MS: u64 = 2 * USER_LEASE_MS_AT_GRANTOR;

/// After this many changes, a core has them settled although no request waits for that.
pub const FORMER_USERS_MAX: usize = 8;
