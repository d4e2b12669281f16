//! What scripts find besides Lua itself: `prelude.lua` and the libraries in `extras.lua`, over one function of ours.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::OnceLock;

use mlua::chunk::ChunkMode;
use mlua::{FromLuaMulti, Function, IntoLuaMulti, Lua, LuaString, MultiValue, Table, Value};

use super::values::{to_lua, word};
use super::{Budget, compile, first_line, json, msgpack, patterns};
use crate::redis::catalog;
use crate::redis::outcome::Refusal;
use crate::redis::sandbox::Sandbox;
use crate::redis::script_cache::hash_of;
use crate::redis::wire::{REQUEST_BYTES_MAX, Reply};

/// What a command is worth in steps, and how many of its bytes are worth one.
const COMMAND_STEPS: u64 = 100;
const STEP_BYTES: usize = 16;

static PRELUDE: Part = Part::new(include_str!("prelude.lua"));
static EXTRAS: Part = Part::new(include_str!("extras.lua"));

/// Lua of our own, which is compiled once.
struct Part {
    source: &'static str,
    compiled: OnceLock<Vec<u8>>,
}

impl Part {
    const fn new(source: &'static str) -> Self {
        Self { source, compiled: OnceLock::new() }
    }

    fn load(&self, lua: &Lua) -> mlua::Result<Function> {
        let compile = || {
            let lua = Lua::new();
            lua.load(self.source).set_name("=library").into_function().expect("it is Lua").dump(true)
        };
        lua.load(&self.compiled.get_or_init(compile)[..]).set_mode(ChunkMode::Binary).into_function()
    }
}

/// What the running script works on.
#[derive(Default)]
pub struct Context {
    pub sandbox: Sandbox,
    pub budget: Budget,
}

/// Returns the function that runs a script.
pub fn open(lua: &Lua, context: &Rc<RefCell<Context>>) -> mlua::Result<Function> {
    let context = Rc::clone(context);
    // It returns what is wrong, or nil and its results: an error that it raised would be no string to a script that catches it.
    let native = lua.create_function(move |lua, (name, arguments): (LuaString, MultiValue)| {
        let Context { sandbox, budget } = &mut *context.borrow_mut();
        match call(lua, &name.as_bytes(), arguments, sandbox, budget) {
            Ok(results) => Ok((None, results)),
            Err(mlua::Error::MemoryError(_)) => Ok((Some("not enough memory".to_owned()), MultiValue::new())),
            Err(error) => Ok((Some(first_line(&error)), MultiValue::new())),
        }
    })?;
    PRELUDE.load(lua)?.call((native, Value::NULL, EXTRAS.load(lua)?))
}

/// Calls `run` with arguments of its types.
fn with<A: FromLuaMulti, R: IntoLuaMulti>(
    (lua, arguments): (&Lua, MultiValue),
    run: impl FnOnce(A) -> mlua::Result<R>,
) -> mlua::Result<MultiValue> {
    run(A::from_lua_multi(arguments, lua)?)?.into_lua_multi(lua)
}

fn call(
    lua: &Lua,
    name: &[u8],
    arguments: MultiValue,
    sandbox: &mut Sandbox,
    budget: &Budget,
) -> mlua::Result<MultiValue> {
    budget.charge(1)?;
    let given = (lua, arguments);
    match name {
        b"command" => with(given, |(words, count)| {
            let reply =
                command(sandbox, &words, count).unwrap_or_else(|refusal| Reply::Error(refusal.text("", &[])));
            sandbox.check_size().unwrap_or_else(|reason| budget.end(reason));
            budget.charge(COMMAND_STEPS + (reply.bytes() / STEP_BYTES) as u64)?;
            to_lua(lua, &reply)
        }),
        b"sha1hex" => with(given, |text: LuaString| Ok(hash_of(&text.as_bytes()))),
        b"random" => with(given, |()| Ok(sandbox.random().f64())),
        b"randomseed" => with(given, |seed: f64| {
            sandbox.random().seed(seed.to_bits());
            Ok(())
        }),
        b"clock" => with(given, |()| Ok(budget.seconds())),
        b"compile" => with(given, |source: LuaString| compile(lua, &source.as_bytes())),
        b"find" => with(given, |arguments| patterns::find(lua, budget, arguments)),
        b"to json" => with(given, |(value, depth_max, any_number)| {
            let options = json::Options { depth_max, any_number };
            lua.create_string(json::encode(&value, options).map_err(mlua::Error::runtime)?)
        }),
        b"from json" => {
            with(given, |(text, depth_max)| json::decode(lua, &text, depth_max).map_err(mlua::Error::runtime))
        }
        b"to msgpack" => with(given, |value| lua.create_string(msgpack::encode(&value)?)),
        b"from msgpack" => {
            with(given, |(bytes, offset): (LuaString, _)| msgpack::decode(lua, &bytes.as_bytes(), offset))
        }
        b"and" => with(given, |(a, b): (i32, i32)| Ok(a & b)),
        _ => unreachable!("the libraries ask for nothing else"),
    }
}

/// Executes what `redis.call` was given.
fn command(sandbox: &mut Sandbox, given: &Table, count: usize) -> Result<Reply, Refusal> {
    let (mut words, mut bytes) = (Vec::new(), 0);
    for at in 1..=count {
        let word = given.raw_get(at).ok().as_ref().and_then(word);
        let word =
            word.ok_or(Refusal::Plain("ERR Lua redis lib command arguments must be strings or integers"))?;
        bytes += word.len();
        if bytes > REQUEST_BYTES_MAX {
            return Err(Refusal::Said(format!("ERR a command is limited to {REQUEST_BYTES_MAX} bytes")));
        }
        words.push(word);
    }
    let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    let (name, rest) = words
        .split_first()
        .ok_or(Refusal::Plain("ERR Please specify at least one argument for this redis lib call"))?;
    match catalog::find(&String::from_utf8_lossy(name).to_lowercase(), rest) {
        Ok(entry) => entry.execute(sandbox, rest),
        Err(Refusal::Unknown) => Err(Refusal::Plain("ERR Unknown Redis command called from script")),
        Err(Refusal::Arity) => {
            Err(Refusal::Plain("ERR Wrong number of args calling Redis command from script"))
        }
        Err(refusal) => Err(refusal),
    }
}
