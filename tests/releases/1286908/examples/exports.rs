use quorate::{Change, ChangeSet, Gone};
use quorate::{Consistency, Durability};
use quorate::Discover;
use quorate::{
    Builder, Call, Calls, Changes, Command, Ending, Error, Event, Map, Node, Ready, Replica, Reply,
    Session, State, Watch,
};
