//! The data in memory: values, a shard's keyspace and ACL users; and Redis' RDB encoding of values.

pub mod acl;
pub mod keyspace;
pub mod rdb;
pub mod value;
