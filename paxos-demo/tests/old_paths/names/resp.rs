//! `paxos_demo::resp`.

use std::fmt::Debug;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Instant;
use std::{error, io};

use tokio::net::TcpStream;
use tokio::sync::Semaphore;

use paxos_demo::resp::command::{self, Refusal, Shape};
use paxos_demo::resp::connection::{self, Connection};
use paxos_demo::resp::local::{Answer, Client, Shared};
use paxos_demo::resp::pipeline::Pipeline;
use paxos_demo::resp::remote::{Remote, Room};
use paxos_demo::resp::wire::{self, Found, Progress, Protocol, ProtocolError, Reply};
use paxos_demo::resp::{self, Server};
use paxos_demo::session::{Group, RequestError};
use paxos_demo::state_machine::{Command, Outcome};

pub fn names() {
    let _ = |it: Shape| match it {
        Shape::Ok | Shape::Bulk | Shape::Integer | Shape::Flag | Shape::Seconds | Shape::Array => {}
        _ => {}
    };
    let _: fn(Shape, &str, Outcome<'_>) -> Reply = Shape::reply;
    implements!(Shape: Send + Sync + Copy + Debug + Eq);

    let _: fn(&'static str) -> Refusal = Refusal::Plain;
    let _: fn(String) -> Refusal = Refusal::Said;
    let _ = |it: Refusal| match it {
        Refusal::Unknown | Refusal::Arity | Refusal::Plain(..) | Refusal::Said(..) => {}
        _ => {}
    };
    let _: fn(Refusal, &str, &[&[u8]]) -> String = Refusal::text;
    implements!(Refusal: Send + Sync + Clone + Debug + Eq);

    let _: for<'a> fn(&str, &'a [&'a [u8]]) -> Result<(Command<'a>, Shape), Refusal> = command::translate;
    let _: u32 = connection::UNSENT_BYTES;
    let _: fn(usize) -> u32 = connection::permits;
    let _: fn(usize) -> Arc<Semaphore> = connection::budget;

    let _: fn(TcpStream, Client, Pipeline, Arc<Semaphore>) -> Connection = Connection::new;
    let _ = async |it: &mut Connection| {
        let _: io::Result<()> = Connection::serve(it).await;
    };
    implements!(Connection: Send + Sync);

    let _ = |clients: AtomicUsize, started: Instant, replica: usize, port: u16| Shared {
        clients_max: 1,
        served: Default::default(),
        commands: Default::default(),
        errors: Default::default(),
        said: Default::default(),
        clients,
        started,
        replica,
        port,
        scripts: Default::default(),
        passwords: Default::default(),
    };
    implements!(Shared: Send + Sync + Debug);

    let _ = |it: Client| -> Protocol { it.protocol };
    let _: fn(Arc<Shared>, u64) -> Client = Client::new;
    let _: fn(&mut Client, &str, &[&[u8]]) -> Result<Answer, Refusal> = Client::answer;
    implements!(Client: Send + Sync + Debug);

    let _: fn(Reply) -> Answer = Answer::Reply;
    let _: fn(Reply) -> Answer = Answer::Close;
    let _ = |it: Answer| match it {
        Answer::Reply(..) | Answer::Close(..) | Answer::NotHere => {}
        _ => {}
    };
    implements!(Answer: Send + Sync + Debug + Eq);

    let _: fn(Remote) -> Pipeline = Pipeline::new;
    let _: fn(&mut Pipeline, &Reply, Protocol) = Pipeline::answered;
    let _: fn(&mut Pipeline, &str, &Command<'_>, Shape) -> Result<bool, String> = Pipeline::push;
    let _: fn(&Pipeline) -> bool = Pipeline::is_full;
    let _ = async |it: &mut Pipeline, protocol: Protocol, output: &mut Vec<u8>| {
        let _: bool = Pipeline::run(it, protocol, output).await;
    };
    let _: fn(&Pipeline) -> bool = Pipeline::holds_room;
    let _: fn(&mut Pipeline) = Pipeline::written;
    implements!(Pipeline: Send + Sync + Debug);

    implements!(Room: Send + Sync + Clone + Debug + Default);

    let _ = async |group: Arc<Group>, target: usize, room: Room| {
        let _: io::Result<Remote> = Remote::open(group, target, room).await;
    };
    let _: fn(&Remote) -> &Group = Remote::group;
    let _: fn(&Remote) -> bool = Remote::holds_room;
    let _: fn(&mut Remote) = Remote::release;
    let _ = async |it: &mut Remote, command: &[u8]| {
        let _: Result<Vec<u8>, RequestError> = Remote::request(it, command).await;
    };
    implements!(Remote: Send + Sync + Debug);

    let _: usize = wire::ARGUMENT_BYTES_MAX;
    let _: usize = wire::REQUEST_BYTES_MAX;
    let _: usize = wire::LINE_BYTES_MAX;
    let _: usize = wire::ARGUMENTS_MAX;

    let _: fn(char) -> ProtocolError = ProtocolError::Expected;
    let _: fn(&'static str) -> ProtocolError = ProtocolError::TooBigLine;
    let _: fn(String) -> ProtocolError = ProtocolError::Malformed;
    let _ = |it: ProtocolError| match it {
        ProtocolError::MultibulkLength
        | ProtocolError::BulkLength
        | ProtocolError::Expected(..)
        | ProtocolError::TooBigLine(..)
        | ProtocolError::UnbalancedQuotes
        | ProtocolError::TooBig
        | ProtocolError::Malformed(..) => {}
        _ => {}
    };
    implements!(ProtocolError: Send + Sync + Clone + Eq + error::Error);

    let _ = |it: Found<'static>| -> Result<Option<(Vec<&'static [u8]>, usize)>, ProtocolError> { it };

    implements!(Progress: Send + Sync + Debug + Default);

    let _: for<'a> fn(&'a [u8], &mut Progress, &'a mut Vec<u8>) -> Found<'a> = wire::next_request;

    let _ = |it: Protocol| match it {
        Protocol::Resp2 | Protocol::Resp3 => {}
        _ => {}
    };
    implements!(Protocol: Send + Sync + Copy + Debug + Default + Eq);

    let _: fn(&'static str) -> Reply = Reply::Simple;
    let _: fn(String) -> Reply = Reply::Error;
    let _: fn(i64) -> Reply = Reply::Integer;
    let _: fn(Vec<u8>) -> Reply = Reply::Bulk;
    let _: fn(Vec<Reply>) -> Reply = Reply::Array;
    let _: fn(Vec<(&'static str, Reply)>) -> Reply = Reply::Map;
    let _ = |it: Reply| match it {
        Reply::Simple(..)
        | Reply::Error(..)
        | Reply::Integer(..)
        | Reply::Bulk(..)
        | Reply::Null
        | Reply::Array(..)
        | Reply::Map(..) => {}
        _ => {}
    };
    implements!(Reply: Send + Sync + Clone + Debug + Eq);

    let _: fn(&Reply, Protocol, &mut Vec<u8>) = wire::write_reply;
    let _: usize = resp::CONNECTIONS_MAX;
    let _: usize = resp::INPUT_BYTES_MAX;

    let _: fn(TcpListener, Group, usize) -> io::Result<Server> = Server::start;
    let _: fn(&Server) -> SocketAddr = Server::address;
    implements!(Server: Send + Sync + Debug);
}
