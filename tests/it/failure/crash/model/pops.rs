//! The elements that a restart returns, because the replies to their pops were not sent.

use super::{Bytes, Content, Deadline, KeyState, Model, TimeWindow, parse_number};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Pop {
    key: Bytes,
    deadline: Deadline,
    element: Element,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Element {
    Head(Bytes),
    Tail(Bytes),
    Scored(Bytes, i64),
}

impl Model {
    /// Call it before a command in flight is applied, unless that is in a transaction.
    pub fn keep_popped_element(&mut self, command: &[Bytes]) {
        let Some((key, state)) = command.get(1).and_then(|key| self.keys.get_key_value(key)) else {
            return;
        };
        let element = match (&command[0][..], &state.content) {
            (b"LPOP", Content::List(items)) => items.front().cloned().map(Element::Head),
            (b"RPOP", Content::List(items)) => items.back().cloned().map(Element::Tail),
            (b"ZPOPMIN", Content::SortedSet(members)) => {
                let least = members.iter().min_by_key(|(_, score)| **score);
                least.map(|(member, score)| Element::Scored(member.clone(), *score))
            }
            _ => None,
        };
        self.unanswered_pops.extend(element.map(|element| Pop {
            key: key.clone(),
            deadline: state.deadline,
            element,
        }));
    }

    /// Forgets the pops of the list or sorted set that `command` is about to delete or replace.
    pub(super) fn drop_purged_pops(&mut self, command: &[Bytes], window: TimeWindow) {
        let has_key = command
            .get(1)
            .is_some_and(|key| self.keys.contains_key(key));
        let purged = match &command[0][..] {
            b"FLUSHDB" => return self.unanswered_pops.clear(),
            b"DEL" => &command[1..],
            b"ZUNIONSTORE" => &command[1..2],
            b"RENAME" if has_key => &command[2..],
            b"PEXPIREAT" if has_key && parse_number(&command[2]) as u64 <= window.from_ms => {
                &command[1..2]
            }
            _ => return,
        };
        self.unanswered_pops
            .retain(|pop| !purged.contains(&pop.key));
    }

    /// Every state that a restart can make of this one. Replies are sent in order, so it returns the last few pops.
    pub fn after_restart(&self) -> impl Iterator<Item = Model> {
        let mut model = self.clone();
        let mut pops = std::mem::take(&mut model.unanswered_pops);
        std::iter::successors(Some(model), move |model| {
            let mut model = model.clone();
            model.put_back(pops.pop()?);
            Some(model)
        })
    }

    fn put_back(&mut self, pop: Pop) {
        let state = self.keys.entry(pop.key).or_insert(KeyState {
            deadline: pop.deadline,
            content: match pop.element {
                Element::Head(_) | Element::Tail(_) => Content::List(Default::default()),
                Element::Scored(..) => Content::SortedSet(Default::default()),
            },
        });
        match (&mut state.content, pop.element) {
            (Content::List(items), Element::Head(item)) => items.push_front(item),
            (Content::List(items), Element::Tail(item)) => items.push_back(item),
            (Content::SortedSet(members), Element::Scored(member, score)) => {
                members.entry(member).or_insert(score);
            }
            _ => unreachable!("the test gives each key one type"),
        }
    }
}
