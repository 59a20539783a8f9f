use quorate::{Consistency, Durability};
use quorate::{Builder, Call, Ending, Error, Node, Ready, Reply, Session};
