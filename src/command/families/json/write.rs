//! The commands that store and remove values of any type: `JSON.SET`, `MSET`, `MERGE`, `DEL` and `CLEAR`.

use std::borrow::Cow;
use std::collections::HashMap;

use crate::command::context::Context;
use crate::command::families::memory_limit::MemoryLimit;
use crate::command::spec::Outcome;
use crate::data::value::Json;
use crate::data::value::json::{
    Budget, Content, Edit, Items, Located, MissingTarget, Number, Parsed, Path, Precision,
    merge_edits,
};
use crate::net::resp::{Args, Error, Reply};

use super::document::{
    Lookup, NO_SUCH_KEY, NO_SUCH_PATH, NOT_A_DOCUMENT, charge_script, optional_path, parse_value,
    with_document,
};
use super::plan::{Plan, create, outermost_from_last};

const NOT_AT_ROOT: Error = Error::from_static("ERR new objects must be created at the root");

#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition {
    Always,
    IfMissing,
    IfPresent,
}

/// `JSON.SET key path value [NX | XX] [FPHA type]`
pub(super) fn set<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (mut condition, mut precision, mut index) = (Condition::Always, None, 4);
    while index < args.len() {
        match condition {
            Condition::Always if args.is(index, "nx") => condition = Condition::IfMissing,
            Condition::Always if args.is(index, "xx") => condition = Condition::IfPresent,
            _ if args.is(index, "fpha") && precision.is_none() => {
                index += 1;
                precision = Some(parse_precision(args.try_get(index))?);
            }
            _ => return Err(Error::SYNTAX),
        }
        index += 1;
    }
    let (key, path) = (args.get(1), Path::parse(args.get(2))?);
    let mut value = parse_value(args.get(3))?;
    if let Some((precision, name)) = precision {
        let out_of_range = || Error::new(format!("ERR value out of range for {name}"));
        value = precision.apply(value).ok_or_else(out_of_range)?;
    }
    let limit = MemoryLimit::of(context);
    let plan = with_document(context, key, Lookup::BeforeWrite, |json, budget| {
        plan_set(
            (json, budget),
            (&path, &value),
            condition,
            Plan::new(json, limit),
        )
    })?;
    match plan {
        Some(plan) if plan.len() == 0 => return Ok(Reply::Null),
        Some(plan) => plan.commit(context, key)?,
        None if condition == Condition::IfPresent => return Ok(Reply::Null),
        None => create(context, key, new_document(&path, &value)?)?,
    }
    Ok(Reply::Ok)
}

fn parse_precision(name: Option<&[u8]>) -> Result<(Precision, &'static str), Error> {
    let types = [
        (Precision::Fp16, "FP16"),
        (Precision::Bf16, "BF16"),
        (Precision::Fp32, "FP32"),
        (Precision::Fp64, "FP64"),
    ];
    let name = name.ok_or(Error::SYNTAX)?;
    let mut types = types.into_iter();
    let found = types.find(|(_, known)| name.eq_ignore_ascii_case(known.as_bytes()));
    found.ok_or(Error::from_static("ERR invalid FPHA type"))
}

fn new_document(path: &Path<'_>, value: &Parsed) -> Result<Json, Error> {
    let json = path.is_root().then(|| Json::from_packed(value.bytes()));
    json.ok_or(NOT_AT_ROOT)
}

#[inline]
fn plan_set<'v>(
    (json, budget): (&Json, &mut Budget),
    (path, value): (&Path<'_>, &'v Parsed),
    condition: Condition,
    mut plan: Plan<'v>,
) -> Result<Plan<'v>, Error> {
    let targets = path.locate(json.root(), budget)?;
    match (targets.is_empty(), condition) {
        (true, Condition::IfPresent) | (false, Condition::IfMissing) => {}
        (true, _) => add_member(json, budget, (path, value), &mut plan)?,
        (false, _) => {
            for target in outermost_from_last(targets) {
                plan.push(target, Edit::Replace(value.bytes().into()), value.depth())?;
            }
        }
    }
    Ok(plan)
}

/// Plans to create the member that `path` names, if its object exists.
fn add_member(
    json: &Json,
    budget: &mut Budget,
    (path, value): (&Path<'_>, &Parsed),
    plan: &mut Plan<'_>,
) -> Result<(), Error> {
    let name = match path.missing_target() {
        MissingTarget::Member(name) => name,
        MissingTarget::Element => return Err(Error::from_static("ERR array index out of range")),
        MissingTarget::Indefinite => return Err(Error::from_static("Err wrong static path")),
    };
    if let Some(parent) = path.locate_parent(json.root(), budget)?
        && let Content::Object(len) = parent.node.content()
    {
        let mut member = Items::default();
        member.push_member(name, value.bytes());
        plan.push(parent, Edit::Splice(len..len, member), value.depth())?;
    }
    Ok(())
}

enum Step<'v> {
    Create(Json),
    Change(Plan<'v>),
}

/// `JSON.MSET key path value [key path value ..]`. Each triple sees the effects of those before it.
pub(super) fn mset<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    if args.len() % 3 != 1 {
        return Err(Error::arity("json.mset"));
    }
    let parse = |index: usize| {
        let (key, path) = (args.get(index), Path::parse(args.get(index + 1))?);
        Ok((key, path, parse_value(args.get(index + 2))?))
    };
    let triples = (1..args.len()).step_by(3).map(parse);
    let triples: Vec<_> = triples.collect::<Result<_, Error>>()?;
    let last_uses: HashMap<_, _> = { triples.iter().enumerate() }
        .map(|(index, (key, ..))| (*key, index))
        .collect();
    // A key that is named again gets a draft, which shares its pages with the stored document.
    let mut drafts = HashMap::<&[u8], Json>::new();
    let (limit, mut growth, mut steps) = (MemoryLimit::of(context), 0, Vec::new());
    for (index, (key, path, value)) in triples.iter().enumerate() {
        let is_named_again = last_uses[key] > index;
        let stored = context.peek::<Json>(key).map_err(|_| NOT_A_DOCUMENT)?;
        let Some(json) = drafts.get(key).or(stored) else {
            let json = new_document(path, value)?;
            drafts.extend(is_named_again.then(|| (*key, json.clone())));
            steps.push(Step::Create(json));
            continue;
        };
        let mut budget = Budget::for_one_of(triples.len(), json.packed_len());
        let plan = Plan::new(json, limit).after(growth);
        let plan = plan_set((json, &mut budget), (path, value), Condition::Always, plan);
        if let (Ok(plan), true) = (&plan, is_named_again) {
            let draft = drafts.remove(key).or_else(|| stored.cloned());
            let mut draft = draft.ok_or(NO_SUCH_KEY)?;
            plan.apply_to(&mut draft, 0);
            drafts.insert(key, draft);
        }
        charge_script(context, budget.steps());
        let plan = Some(plan?).filter(|plan| plan.len() > 0);
        let plan = plan.ok_or(NO_SUCH_PATH)?;
        growth = plan.total_growth();
        steps.push(Step::Change(plan));
    }
    drop(drafts);
    for ((key, ..), step) in triples.iter().zip(steps) {
        match step {
            Step::Create(json) => create(context, key, json)?,
            Step::Change(plan) => plan.commit(context, key)?,
        }
    }
    Ok(Reply::Ok)
}

/// `JSON.MERGE key path patch`
pub(super) fn merge<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    if args.len() > 4 {
        return Err(Error::SYNTAX);
    }
    let (key, path) = (args.get(1), Path::parse(args.get(2))?);
    let patch = parse_value(args.get(3))?;
    let limit = MemoryLimit::of(context);
    let planned = with_document(context, key, Lookup::BeforeWrite, |json, budget| {
        let (mut plan, targets) = (Plan::new(json, limit), path.locate(json.root(), budget)?);
        if targets.is_empty() {
            add_member(json, budget, (&path, &patch), &mut plan)?;
            return Ok((plan.len() > 0).then_some(plan));
        }
        merge_into_each((json, budget), targets, &patch, &mut plan)?;
        Ok(Some(plan))
    })?;
    match planned {
        Some(None) => return Ok(Reply::Null),
        Some(Some(plan)) => plan.commit(context, key)?,
        None => create(context, key, new_document(&path, &patch)?)?,
    }
    Ok(Reply::Ok)
}

/// A target that lies within another is merged first. The outer one then needs a draft with that result.
fn merge_into_each(
    (json, budget): (&Json, &mut Budget),
    targets: Vec<Located<'_>>,
    patch: &Parsed,
    plan: &mut Plan<'_>,
) -> Result<(), Error> {
    let mut locations = Vec::from_iter(targets.into_iter().map(|target| target.location));
    locations.sort_unstable_by(|one, other| other.cmp(one));
    locations.dedup();
    // The first merge takes no longer than parsing the patch.
    budget.charge((locations.len() - 1).saturating_mul(patch.bytes().len()))?;
    let (mut draft, mut applied_count) = (Cow::Borrowed(json), 0);
    for (index, location) in locations.iter().enumerate() {
        Plan::check_depth(location.len() + patch.depth())?;
        if index > 0 && locations[index - 1].starts_with(location) {
            plan.apply_to(draft.to_mut(), applied_count);
            applied_count = plan.len();
        }
        let target = Located {
            node: draft.root().descendant(location).ok_or(NO_SUCH_PATH)?,
            location: location.clone(),
        };
        merge_edits(target, patch.root(), &mut |target, edit| {
            plan.push(target, edit, 0)
        })?;
    }
    Ok(())
}

pub(super) fn del<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    remove(context, args, "json.del")
}

pub(super) fn forget<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    remove(context, args, "json.forget")
}

fn remove(context: &mut Context<'_>, args: Args<'_>, name: &str) -> Outcome<'static> {
    let (key, path) = (args.get(1), optional_path(args, 2, name)?);
    let limit = MemoryLimit::of(context);
    let plan = with_document(context, key, Lookup::BeforeWrite, |json, budget| {
        let mut plan = Plan::new(json, limit);
        for Located { mut location, .. } in outermost_from_last(path.locate(json.root(), budget)?) {
            if let Some(position) = location.pop() {
                plan.push_removal(location, position as usize);
            }
        }
        Ok(plan)
    })?;
    let Some(plan) = plan else {
        return Ok(Reply::Int(0));
    };
    if !path.is_root() {
        let count = plan.len();
        return plan.commit(context, key).map(|()| Reply::count(count));
    }
    context.remove(key);
    if context.sink.propagates() {
        context.sink.rewritten.push(vec!["DEL".into(), key.into()]);
    }
    Ok(Reply::Int(1))
}

/// `JSON.CLEAR key [path]`
pub(super) fn clear<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (key, path) = (args.get(1), optional_path(args, 2, "json.clear")?);
    let limit = MemoryLimit::of(context);
    let plan = with_document(context, key, Lookup::BeforeWrite, |json, budget| {
        let mut plan = Plan::new(json, limit);
        for target in outermost_from_last(path.locate(json.root(), budget)?) {
            let edit = match target.node.content() {
                Content::Array(len @ 1..) | Content::Object(len @ 1..) => Edit::remove(0..len),
                Content::Number(number) if number.to_float() != 0.0 => {
                    Edit::set_number(Number::Integer(0))
                }
                _ => continue,
            };
            plan.push(target, edit, 0)?;
        }
        Ok(plan)
    })?;
    let plan = plan.ok_or(NO_SUCH_KEY)?;
    let count = plan.len();
    plan.commit(context, key).map(|()| Reply::count(count))
}
