//! One run of a script, in an interpreter of its own. It finds nothing but its sandbox.

mod budget;
mod json;
mod library;
mod msgpack;
mod patterns;
#[cfg(test)]
mod tests;
mod values;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use mlua::chunk::ChunkMode;
use mlua::{Function, HookTriggers, Lua, LuaOptions, StdLib, VmState};

pub use self::budget::Budget;
use self::values::{from_lua, sequence, text};
use super::outcome::Refusal;
use super::sandbox::Sandbox;
use super::wire::Reply;

/// What Lua and conversions take of a thread's stack, with room to spare.
pub const STACK_BYTES: usize = 8 << 20;
/// How often the budget is looked at, in instructions of Lua.
const LOOK_EVERY: u32 = 200;
/// Compiling cannot be interrupted, and at worst takes time by the square of this.
const SOURCE_BYTES_MAX: usize = 128 << 10;
const NAME: &str = "@user_script";
/// What a script may take.
const MEMORY_BYTES: usize = 64 << 20;

/// A script and what its client gave it.
#[derive(Debug)]
pub struct Script {
    /// Its text.
    pub source: Arc<[u8]>,
    /// The database that its client uses.
    pub database: u8,
    /// `KEYS`.
    pub keys: Vec<Vec<u8>>,
    /// `ARGV`.
    pub arguments: Vec<Vec<u8>>,
    /// Whether it may write.
    pub writes: bool,
}

/// A first line that begins with `#!`, and what is Lua.
pub fn split(source: &[u8]) -> (&[u8], &[u8]) {
    let line = source.iter().take_while(|byte| **byte != b'\n');
    source.split_at(if source.starts_with(b"#!") { line.count() } else { 0 })
}

/// Whether it is a script at all.
pub fn check(source: &[u8]) -> Result<(), Refusal> {
    let lua = Lua::new_with(StdLib::NONE, LuaOptions::default());
    lua.and_then(|lua| compile(&lua, source).map(drop)).map_err(|error| Refusal::Said(error_text(&error)))
}

/// Never bytecode, which Lua believes.
fn compile(lua: &Lua, source: &[u8]) -> mlua::Result<Function> {
    if source.len() > SOURCE_BYTES_MAX {
        return Err(mlua::Error::runtime(format!(
            "a script is limited to {SOURCE_BYTES_MAX} bytes: pass data as arguments"
        )));
    }
    // The parser does not keep the name from being collected.
    let _held = lua.create_string(NAME)?;
    lua.load(split(source).1).set_name(NAME).set_mode(ChunkMode::Text).into_function()
}

fn error_text(error: &mlua::Error) -> String {
    let line = first_line(error);
    match line.strip_prefix("syntax error: ") {
        Some(line) => format!("ERR Error compiling script (new function): {line}"),
        None => format!("ERR {line}"),
    }
}

fn first_line(error: &mlua::Error) -> String {
    error
        .to_string()
        .split(['\r', '\n'])
        .next()
        .unwrap_or_default()
        .trim_start_matches("runtime error: ")
        .to_owned()
}

/// Runs it on this thread. An error of its own is a reply; it is refused if it goes beyond a limit.
pub fn run(script: &Script, sandbox: &mut Sandbox, budget: &Budget) -> Result<Reply, Refusal> {
    (sandbox.database, sandbox.is_read_only) = (script.database, !script.writes);
    let lent = Rc::new(RefCell::new(std::mem::take(sandbox)));
    let reply = execute(script, &lent, budget);
    *sandbox = lent.take();
    sandbox.is_read_only = false;
    budget.spend(0)?;
    match reply {
        Err(mlua::Error::MemoryError(_)) => Err(too_large()),
        Err(error) => Ok(Reply::Error(error_text(&error))),
        Ok(reply) => reply,
    }
}

fn too_large() -> Refusal {
    Refusal::beyond(format_args!("use {MEMORY_BYTES} bytes of memory"))
}

fn execute(
    script: &Script,
    sandbox: &Rc<RefCell<Sandbox>>,
    budget: &Budget,
) -> mlua::Result<Result<Reply, Refusal>> {
    let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::default())?;
    let main = compile(&lua, &script.source)?;
    lua.globals().set("KEYS", sequence(&lua, &script.keys, text)?)?;
    lua.globals().set("ARGV", sequence(&lua, &script.arguments, text)?)?;
    let begin = library::open(&lua, sandbox, budget)?;
    lua.set_memory_limit(MEMORY_BYTES)?;
    let budget = budget.clone();
    lua.set_hook(HookTriggers::new().every_nth_instruction(LOOK_EVERY), move |lua, _| {
        if budget.spend(LOOK_EVERY.into()).is_ok() {
            return Ok(VmState::Continue);
        }
        // Whatever catches that ends at its next instruction.
        lua.set_hook(HookTriggers::new().every_nth_instruction(1), |_, _| Err(budget::over()))?;
        Err(budget::over())
    })?;
    let (result, lacked_memory): (_, bool) = begin.call(main)?;
    Ok(if lacked_memory { Err(too_large()) } else { from_lua(&result) })
}
