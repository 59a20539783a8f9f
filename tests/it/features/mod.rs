//! Pub/sub, client-side caching and eventually consistent databases.

mod eventual;
mod pubsub;
mod tracking;
