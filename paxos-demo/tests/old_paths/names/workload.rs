//! `paxos_demo::workload`.

use std::fmt::Debug;
use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};
use std::vec::IntoIter;
use std::{error, io};

use hdrhistogram::Histogram;

use paxos_demo::session::{CommandTooLong, Group};
use paxos_demo::workload::batch_socket::BatchSocket;
use paxos_demo::workload::model::{self, Model};
use paxos_demo::workload::{self, Control, Load, LoadError, Look, Outcome, Phase, Unanswered};

pub fn names() {
    let _: fn(UdpSocket, usize) -> BatchSocket = BatchSocket::new;
    let _: fn(&BatchSocket, SocketAddr) -> io::Result<()> = BatchSocket::connect;
    let _: fn(&BatchSocket, Duration) -> io::Result<bool> = BatchSocket::is_readable_within;
    let _: fn(&mut BatchSocket) -> io::Result<usize> = BatchSocket::receive;
    let _: fn(&BatchSocket, usize) -> &[u8] = BatchSocket::datagram;
    let _: fn(&mut BatchSocket, IntoIter<&'static [u8]>) -> io::Result<()> = BatchSocket::send;

    let _: usize = model::COMMAND_OVERHEAD_BYTES;

    let _: fn(u64, usize) -> Model = Model::new;
    let _: fn(&mut Model, &mut Vec<u8>) = Model::next;
    let _: fn(&mut Model, &mut Vec<u8>) -> bool = Model::next_check;
    let _: fn(&mut Model, &mut Vec<u8>) = Model::longest_command;
    let _: fn(&mut Model, &[u8]) -> Result<(), String> = Model::check;
    implements!(Model: Send + Sync + Debug);

    let _: fn(&Control, Phase) = Control::enter;
    let _: fn(&Control) -> u64 = Control::answered;
    let _: fn(&Control, u64) = Control::count;
    let _: fn(&Control) -> Phase = Control::phase;
    implements!(Control: Send + Sync + Debug + Default);

    let _ = |it: Phase| match it {
        Phase::WarmUp | Phase::Measure | Phase::Drain | Phase::Abort => {}
        _ => {}
    };
    implements!(Phase: Send + Sync + Copy + Debug + Eq + PartialOrd);

    let _: fn() -> Look = Look::begin;
    let _: fn(&Look) -> bool = Look::goes_on;
    implements!(Look: Send + Sync + Debug);

    let _ = |it: Unanswered| match it {
        Unanswered::All | Unanswered::SlowerThanAnswers => {}
        _ => {}
    };
    let _: fn(Unanswered, IntoIter<Instant>, Instant, &mut Histogram<u64>) = Unanswered::record;
    implements!(Unanswered: Send + Sync + Copy + Debug + Eq);

    let _ = |clients: usize, payload_bytes: usize, rate: Option<f64>| Load {
        clients,
        payload_bytes,
        rate,
        reads: None,
        apart: false,
        together: 1,
        keys: None,
    };
    implements!(Load: Send + Sync + Copy + Debug);

    let _ = |requests: u64,
             seconds: f64,
             checked: u64,
             errors: u64,
             error_samples: Vec<String>,
             retries: u64,
             latency: Histogram<u64>| Outcome {
        requests,
        seconds,
        checked,
        errors,
        error_samples,
        retries,
        p99_by_second: Vec::new(),
        latency,
    };
    implements!(Outcome: Send + Sync + Clone + Debug);

    let _: fn(CommandTooLong) -> LoadError = LoadError::TooLong;
    let _: fn(io::Error) -> LoadError = LoadError::Socket;
    let _ = |it: LoadError| match it {
        LoadError::TooLong(..) | LoadError::Socket(..) => {}
        _ => {}
    };
    implements!(LoadError: Send + Sync + error::Error + From<CommandTooLong> + From<io::Error>);

    let _: fn(&Group) -> usize = workload::payload_bytes_max;
    let _: fn(UdpSocket, &Group, Load, &Control) -> Result<Outcome, LoadError> = workload::run;
}
