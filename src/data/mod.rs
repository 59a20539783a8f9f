//! In-memory data structures (values, a shard's keyspace, ACL users), and Redis' RDB format.

pub mod acl;
pub mod keyspace;
pub mod rdb;
pub mod value;
