//! Finds every command that a script can call, by a data-flow analysis of its bytecode.
//!
//! The analysis is conservative. It tracks three values through registers and upvalues: the tables `KEYS` and `redis`,
//! and the function `redis.call` or `redis.pcall`. It gives up if one of them escapes (into a table, an argument or a
//! return value), if the script could reach the globals in another way, or if a command's name is not a constant. So
//! `KEYS` is never modified, and no call is missed.

use std::collections::BTreeSet;
use std::ops::Range;

use super::bytecode::{Instruction, Prototype};

/// One `redis.call` or `redis.pcall`.
#[derive(Debug)]
pub struct CallSite {
    pub command: Vec<u8>,
    /// One flag per argument, starting with the command name: true if the argument is proven to be an element of `KEYS`
    /// (or nil).
    pub is_key: Vec<bool>,
    /// Whether the number of arguments is known only at run time.
    pub is_variadic: bool,
}

/// Globals through which a script can reach neither the tracked values nor the table of globals.
const SAFE_GLOBALS: [&str; 20] = [
    "ARGV", "assert", "bit", "cjson", "cmsgpack", "error", "ipairs", "math", "next", "pairs",
    "pcall", "select", "string", "struct", "table", "tonumber", "tostring", "type", "unpack",
    "xpcall",
];

/// The analysis gives up on a script after copying about this many registers, which takes a few milliseconds.
const ANALYSIS_BUDGET: usize = 2_000_000;

/// An operand at or above this value refers to a constant rather than a register.
const FIRST_CONSTANT_OPERAND: usize = 256;

/// Opcodes, named as in Lua's `lopcodes.h`.
mod op {
    pub const MOVE: u32 = 0;
    pub const LOADK: u32 = 1;
    pub const LOADBOOL: u32 = 2;
    pub const LOADNIL: u32 = 3;
    pub const GETUPVAL: u32 = 4;
    pub const GETGLOBAL: u32 = 5;
    pub const GETTABLE: u32 = 6;
    pub const SETUPVAL: u32 = 8;
    pub const SETTABLE: u32 = 9;
    pub const NEWTABLE: u32 = 10;
    pub const SELF: u32 = 11;
    pub const ADD: u32 = 12;
    pub const POW: u32 = 17;
    pub const UNM: u32 = 18;
    pub const NOT: u32 = 19;
    pub const LEN: u32 = 20;
    pub const CONCAT: u32 = 21;
    pub const JMP: u32 = 22;
    pub const EQ: u32 = 23;
    pub const LE: u32 = 25;
    pub const TEST: u32 = 26;
    pub const TESTSET: u32 = 27;
    pub const CALL: u32 = 28;
    pub const TAILCALL: u32 = 29;
    pub const RETURN: u32 = 30;
    pub const FORLOOP: u32 = 31;
    pub const FORPREP: u32 = 32;
    pub const TFORLOOP: u32 = 33;
    pub const SETLIST: u32 = 34;
    pub const CLOSE: u32 = 35;
    pub const CLOSURE: u32 = 36;
    pub const VARARG: u32 = 37;
}

/// The abstract value of a register.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum AbstractValue {
    /// None of the tracked values.
    #[default]
    Untracked,
    /// The function's constant with this index.
    Constant(u32),
    /// An element of `KEYS`, or nil.
    KeysElement,
    KeysTable,
    RedisTable,
    RedisCall,
    /// A tracked value on some control-flow paths, but not on all.
    MaybeTracked,
}

impl AbstractValue {
    /// Whether the value may escape without defeating the analysis.
    fn may_escape(self) -> bool {
        matches!(
            self,
            AbstractValue::Untracked | AbstractValue::Constant(_) | AbstractValue::KeysElement
        )
    }

    fn join(self, other: AbstractValue) -> AbstractValue {
        match self == other {
            true => self,
            false if self.may_escape() && other.may_escape() => AbstractValue::Untracked,
            false => AbstractValue::MaybeTracked,
        }
    }
}

/// Whether and how a closure has captured a register as an upvalue.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum CaptureMode {
    #[default]
    None,
    /// The function or the closure may assign the register, so nothing is known about its value.
    Mutable,
    /// The closure relies on the register's value, so it must not be assigned.
    Frozen,
}

/// The abstract state of the registers before an instruction. A method returns `None` if the analysis must give up.
#[derive(Clone, PartialEq)]
struct Registers(Vec<(AbstractValue, CaptureMode)>);

impl Registers {
    /// The abstract value of an operand, which names a register or a constant.
    fn get(&self, operand: usize) -> Option<AbstractValue> {
        match operand.checked_sub(FIRST_CONSTANT_OPERAND) {
            Some(constant) => Some(AbstractValue::Constant(constant as u32)),
            None => {
                Some(self.0.get(operand)?.0).filter(|value| *value != AbstractValue::MaybeTracked)
            }
        }
    }

    fn require_may_escape(&self, operands: impl IntoIterator<Item = usize>) -> Option<()> {
        let mut operands = operands.into_iter();
        operands
            .all(|index| self.get(index).is_some_and(AbstractValue::may_escape))
            .then_some(())
    }

    fn set(&mut self, index: usize, value: AbstractValue) -> Option<()> {
        let register = self.0.get_mut(index)?;
        register.0 = match register.1 {
            CaptureMode::None => value,
            CaptureMode::Mutable if value.may_escape() => AbstractValue::Untracked,
            _ => return None,
        };
        Some(())
    }

    fn set_untracked(&mut self, registers: Range<usize>) -> Option<()> {
        registers
            .into_iter()
            .try_for_each(|index| self.set(index, AbstractValue::Untracked))
    }

    /// The range of `count` registers starting at `first`, or of all registers from `first` on if the count is variable
    /// (`None`).
    fn range(&self, first: usize, count: Option<usize>) -> Range<usize> {
        first..count.map_or(self.0.len(), |count| first + count)
    }

    /// Records that a closure captures a register. Returns the value that the closure may assume.
    fn capture(&mut self, index: usize) -> Option<AbstractValue> {
        let (value, capture) = match self.get(index)? {
            AbstractValue::Untracked | AbstractValue::Constant(_) => {
                (AbstractValue::Untracked, CaptureMode::Mutable)
            }
            value => (value, CaptureMode::Frozen),
        };
        let register = self.0.get_mut(index)?;
        // On another control-flow path, an earlier closure relies on the register's value, which this closure could
        // overwrite.
        if register.1 > capture {
            return None;
        }
        *register = (value, capture);
        Some(value)
    }

    /// Merges in the state from another control-flow path. Returns whether that changed anything.
    fn merge(&mut self, other: &Registers) -> bool {
        let mut is_changed = false;
        for (register, other) in self.0.iter_mut().zip(&other.0) {
            let joined = (register.0.join(other.0), register.1.max(other.1));
            is_changed |= std::mem::replace(register, joined) != joined;
        }
        is_changed
    }
}

/// All call sites of a script, possibly with duplicates. `None` if they cannot be determined.
pub fn analyze(main: &Prototype<'_>) -> Option<Vec<CallSite>> {
    let mut analysis = Analysis {
        calls: Vec::new(),
        budget_left: ANALYSIS_BUDGET,
    };
    analysis.analyze_function(main, &[])?;
    Some(analysis.calls)
}

struct Analysis {
    calls: Vec<CallSite>,
    budget_left: usize,
}

/// The function being analysed, with the abstract values of its upvalues.
#[derive(Clone, Copy)]
struct FunctionScope<'s> {
    function: &'s Prototype<'s>,
    upvalues: &'s [AbstractValue],
}

impl FunctionScope<'_> {
    fn string_constant(&self, value: AbstractValue) -> Option<&[u8]> {
        match value {
            AbstractValue::Constant(index) => {
                *self.function.string_constants.get(index as usize)?
            }
            _ => None,
        }
    }

    fn global_value(&self, constant: usize) -> Option<AbstractValue> {
        match str::from_utf8(self.string_constant(AbstractValue::Constant(constant as u32))?)
            .ok()?
        {
            "KEYS" => Some(AbstractValue::KeysTable),
            "redis" | "server" => Some(AbstractValue::RedisTable),
            name => SAFE_GLOBALS
                .contains(&name)
                .then_some(AbstractValue::Untracked),
        }
    }

    fn field_value(&self, table: AbstractValue, key: AbstractValue) -> Option<AbstractValue> {
        match table {
            _ if !key.may_escape() => None,
            AbstractValue::KeysTable => Some(AbstractValue::KeysElement),
            AbstractValue::RedisTable
                if matches!(self.string_constant(key)?, b"call" | b"pcall") =>
            {
                Some(AbstractValue::RedisCall)
            }
            AbstractValue::RedisTable => Some(AbstractValue::Untracked),
            table => table.may_escape().then_some(AbstractValue::Untracked),
        }
    }
}

impl Analysis {
    /// Iterates to a fixed point, at which the state before each instruction covers all paths to it.
    fn analyze_function(
        &mut self,
        function: &Prototype<'_>,
        upvalues: &[AbstractValue],
    ) -> Option<()> {
        let scope = FunctionScope { function, upvalues };
        self.budget_left = self.budget_left.checked_sub(function.code.len())?;
        let mut states: Vec<Option<Registers>> = vec![None; function.code.len()];
        *states.first_mut()? = Some(Registers(vec![Default::default(); function.register_count]));
        let mut pending = BTreeSet::from([0]);
        while let Some(index) = pending.pop_first() {
            self.budget_left = self.budget_left.checked_sub(function.register_count + 16)?;
            for (next, registers) in
                self.analyze_instruction(scope, index, states[index].clone()?)?
            {
                let is_changed = match states.get_mut(next)? {
                    Some(known) => known.merge(&registers),
                    unvisited => unvisited.replace(registers).is_none(),
                };
                if is_changed {
                    pending.insert(next);
                }
            }
        }
        Some(())
    }

    /// Returns the possible successors of the instruction at `index`, each with its register state.
    fn analyze_instruction(
        &mut self,
        scope: FunctionScope<'_>,
        index: usize,
        mut registers: Registers,
    ) -> Option<Vec<(usize, Registers)>> {
        let instruction = scope.function.code[index];
        let (a, b, c, next) = (instruction.a(), instruction.b(), instruction.c(), index + 1);
        let successors = match instruction.opcode() {
            op::JMP => vec![instruction.jump_target(next)?],
            op::LOADBOOL => {
                registers.set(a, AbstractValue::Untracked)?;
                vec![next + usize::from(c != 0)]
            }
            op::EQ..=op::LE => {
                registers.require_may_escape([b, c])?;
                vec![next, next + 1]
            }
            op::TEST => vec![next, next + 1],
            op::TESTSET => {
                let skipped = registers.clone();
                registers.set(a, registers.get(b)?)?;
                return Some(vec![(next, registers), (next + 1, skipped)]);
            }
            op::RETURN => {
                registers.require_may_escape(registers.range(a, b.checked_sub(1)))?;
                Vec::new()
            }
            op::FORPREP | op::FORLOOP => {
                registers.require_may_escape(a..a + 3)?;
                registers.set_untracked(a..a + 4)?;
                vec![next, instruction.jump_target(next)?]
            }
            op::TFORLOOP => {
                registers.require_may_escape(a..a + 3)?;
                registers.set_untracked(registers.range(a + 2, None))?;
                vec![next, next + 1]
            }
            op::SETLIST => {
                registers.require_may_escape(registers.range(a, (b != 0).then_some(b + 1)))?;
                vec![next + usize::from(c == 0)]
            }
            op::CLOSURE => vec![self.analyze_closure(scope, index, &mut registers)?],
            op::CALL | op::TAILCALL => {
                self.analyze_call(scope, instruction, &mut registers)?;
                vec![next]
            }
            _ => {
                apply_assignment(scope, instruction, &mut registers)?;
                vec![next]
            }
        };
        Some(
            successors
                .into_iter()
                .map(|next| (next, registers.clone()))
                .collect(),
        )
    }

    fn analyze_call(
        &mut self,
        scope: FunctionScope<'_>,
        instruction: Instruction,
        registers: &mut Registers,
    ) -> Option<()> {
        let (function, count) = (instruction.a(), instruction.b().checked_sub(1));
        let arguments = registers.range(function + 1, count);
        registers.require_may_escape(arguments.clone())?;
        if registers.get(function)? == AbstractValue::RedisCall {
            let name = registers.get(arguments.clone().next()?)?;
            self.calls.push(CallSite {
                command: scope.string_constant(name)?.to_vec(),
                is_key: arguments
                    .map(|index| registers.get(index) == Some(AbstractValue::KeysElement))
                    .collect(),
                is_variadic: count.is_none(),
            });
        } else {
            registers.require_may_escape([function])?;
        }
        registers.set_untracked(registers.range(function, None))
    }

    /// Analyses the function that the `CLOSURE` instruction at `index` instantiates. Returns the index of the next
    /// instruction, after the pseudo-instructions that list the upvalues.
    fn analyze_closure(
        &mut self,
        scope: FunctionScope<'_>,
        index: usize,
        registers: &mut Registers,
    ) -> Option<usize> {
        let code = &scope.function.code;
        let inner = scope.function.nested_functions.get(code[index].bx())?;
        registers.set(code[index].a(), AbstractValue::Untracked)?;
        let end = index + 1 + inner.upvalue_count;
        let upvalues = code
            .get(index + 1..end)?
            .iter()
            .map(|source| match source.opcode() {
                op::MOVE => registers.capture(source.b()),
                _ => scope.upvalues.get(source.b()).copied(),
            });
        self.analyze_function(inner, &upvalues.collect::<Option<Vec<AbstractValue>>>()?)?;
        Some(end)
    }
}

/// Updates the registers for an instruction that neither jumps nor calls.
fn apply_assignment(
    scope: FunctionScope<'_>,
    instruction: Instruction,
    registers: &mut Registers,
) -> Option<()> {
    let (a, b, c) = (instruction.a(), instruction.b(), instruction.c());
    let value = match instruction.opcode() {
        op::MOVE => registers.get(b)?,
        op::LOADK => AbstractValue::Constant(instruction.bx() as u32),
        op::GETUPVAL => *scope.upvalues.get(b)?,
        op::GETGLOBAL => scope.global_value(instruction.bx())?,
        op::GETTABLE => scope.field_value(registers.get(b)?, registers.get(c)?)?,
        op::NEWTABLE => AbstractValue::Untracked,
        op::LEN if registers.get(b)? == AbstractValue::KeysTable => AbstractValue::Untracked,
        op::UNM | op::NOT | op::LEN => registers
            .require_may_escape([b])
            .map(|()| AbstractValue::Untracked)?,
        op::ADD..=op::POW => registers
            .require_may_escape([b, c])
            .map(|()| AbstractValue::Untracked)?,
        op::SELF => {
            registers.require_may_escape([b, c])?;
            return registers.set_untracked(a..a + 2);
        }
        op::CONCAT => {
            registers.require_may_escape(b..=c)?;
            registers.set_untracked(b..c + 1)?;
            AbstractValue::Untracked
        }
        op::LOADNIL => return registers.set_untracked(a..b + 1),
        op::VARARG => return registers.set_untracked(registers.range(a, b.checked_sub(1))),
        op::SETTABLE => return registers.require_may_escape([a, b, c]),
        op::SETUPVAL if *scope.upvalues.get(b)? == AbstractValue::Untracked => {
            return registers.require_may_escape([a]);
        }
        op::CLOSE => {
            let closed = registers.0.iter_mut().skip(a);
            closed.for_each(|register| register.1 = CaptureMode::None);
            return Some(());
        }
        _ => return None,
    };
    registers.set(a, value)
}
