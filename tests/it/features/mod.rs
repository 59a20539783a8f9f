//! Pub/sub, client-side caching, `WITH ONCE` and eventually consistent databases.

mod eventual;
mod notifications;
mod once;
mod pubsub;
mod tracking;
