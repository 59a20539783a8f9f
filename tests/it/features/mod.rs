//! Pub/sub, client-side caching and eventual databases.

mod eventual;
mod pubsub;
mod tracking;
