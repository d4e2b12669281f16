//! Loads the programs of the client path (`client_path.bpf.c`), and accesses the memory that they share.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::mem::MaybeUninit;
use std::net::{Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use std::sync::atomic::{AtomicU32, AtomicU64};

use electrode_bpf::client_path::ClientPathSkelBuilder;
use electrode_bpf::client_path::types::{path_client, path_memory, path_params, path_slot};
use libbpf_rs::skel::{OpenSkel, SkelBuilder};
use libbpf_rs::{MapHandle, RingBuffer, RingBufferBuilder};
use socket2::Socket;

use super::hooks::{Point, Program};
use super::memory::{Control, Mapping};
use super::object::{address_bytes, dup, load_error};
use super::template_address;
use crate::abi::MAC_VALID;
use crate::backend::client_path::{CLIENTS, ClientPrograms, FRAME_BYTES_MAX, Frame, Mac, REPLY_SLOTS};
use crate::error::{Error, Result};
use crate::net::multicast::set_multicast_options;
use crate::net::{Direction, Interface};
use crate::read_cache::ClientHash;
use crate::sys::socket::set_option;

const REQUEST_SLOTS: usize = 256;
const HOP_WANTED: u64 = 1 << 63;
const TRIGGER_BUSY: u64 = 1;
/// The destination of triggers. Connecting to a link-local group would bind the socket to one interface for good.
const TRIGGER_V6: Ipv6Addr = Ipv6Addr::new(0xff15, 0, 0, 0, 0, 0, 0x454c, 0x4342);

// These patterns compile only if the sizes agree with the C source.
const _: fn(&path_memory) = |memory| {
    let _: &[path_client; CLIENTS as usize] = &memory.clients;
    let _: &[path_slot; REQUEST_SLOTS] = &memory.requests;
    let _: &[path_slot; REPLY_SLOTS] = &memory.replies;
    let _: &Frame = &memory.replies[0].frame;
};
const _: () =
    assert!(size_of::<path_memory>() < 400 << 10, "the manual states a bound for all of the path's memory");

/// Returns a word of the shared memory.
macro_rules! word {
    ($programs:ident.$($field:tt)+) => {{
        let memory = $programs.memory();
        // SAFETY: the field is aligned, inside the mapping, and only ever accessed as an atomic.
        unsafe { AtomicU64::from_ptr(&raw mut (*memory).$($field)+) }
    }};
}

pub(super) struct Programs {
    pub to_attach: [Program; 2],
    /// The interface to which the socket of the triggers has yet to be connected.
    unconnected: Option<Interface>,
    mapping: Mapping,
    bell: MapHandle,
    notifications: RingBuffer<'static>,
    control: Arc<Control>,
    trigger: Socket,
    own: SocketAddr,
    seed: u64,
    /// The last number given to an admission or a trigger.
    number: u64,
}

impl Programs {
    pub(crate) fn load(own: SocketAddr, control: Arc<Control>) -> Result<Self> {
        if crate::clock::is_shifted() {
            return Err(Error::Unavailable {
                reason: "a time namespace shifts this process's clock from that of the client path".into(),
                hint: "leave the client path off".into(),
            });
        }
        let trigger = open_trigger(own).map_err(Error::io("opening the socket of the client path"))?;
        let params = path_params {
            seed: RandomState::new().build_hasher().finish(),
            trigger_cookie: trigger.cookie().map_err(Error::io("SO_COOKIE"))?,
            addr: zerocopy::transmute!(address_bytes(&own)),
            port_be: own.port().to_be(),
            ipv6: own.is_ipv6().into(),
            pad: 0,
        };
        let (mut storage, error) =
            (MaybeUninit::uninit(), |error| load_error("load the client path", &error));
        let mut open = ClientPathSkelBuilder::default().open(&mut storage).map_err(error)?;
        open.maps.rodata_data.as_deref_mut().expect("the object has constants").params = params;
        let skel = open.load().map_err(error)?;
        let (bell, mut notifications) =
            (MapHandle::try_from(&skel.maps.bell).map_err(error)?, RingBufferBuilder::new());
        notifications.add(&bell, |_| 0).map_err(error)?;
        Ok(Self {
            notifications: notifications.build().map_err(error)?,
            bell,
            unconnected: None,
            to_attach: [
                Program::new(dup(skel.progs.elec_requests.as_fd())?, Point::Tc(Direction::Ingress)),
                Program::new(dup(skel.progs.elec_replies.as_fd())?, Point::Tc(Direction::Egress)),
            ],
            mapping: Mapping::new(MapHandle::try_from(&skel.maps.bss).map_err(error)?)?,
            control,
            trigger,
            own,
            seed: params.seed,
            number: TRIGGER_BUSY,
        })
    }

    fn memory(&self) -> *mut path_memory {
        self.mapping.element(0).cast()
    }
}

/// Opens a socket that sends without a checksum. The device then leaves the checksums of the replies alone.
fn open_trigger(mut own: SocketAddr) -> std::io::Result<Socket> {
    own.set_port(0);
    let socket = Socket::from(UdpSocket::bind(own)?);
    socket.set_nonblocking(true)?;
    let (level, option) = if own.is_ipv4() {
        (libc::SOL_SOCKET, libc::SO_NO_CHECK)
    } else {
        (libc::SOL_UDP, libc::UDP_NO_CHECK6_TX)
    };
    set_option(socket.as_raw_fd(), level, option, 1i32)?;
    Ok(socket)
}

fn mac(word: u64) -> Option<Mac> {
    let [mac @ .., _, _] = word.to_le_bytes();
    (word & MAC_VALID != 0).then_some(mac)
}

impl ClientPrograms for Programs {
    fn seed(&self) -> u64 {
        self.seed
    }

    fn connect(&mut self, moved_to: Option<&Interface>) -> Result<()> {
        self.unconnected = moved_to.cloned().or(self.unconnected.take());
        let Some(interface) = &self.unconnected else { return Ok(()) };
        set_multicast_options(&self.trigger, self.own.ip(), interface)?;
        let mut to = template_address(self.own);
        if to.is_ipv6() {
            to.set_ip(TRIGGER_V6.into());
        }
        self.trigger.connect(&to.into()).map_err(Error::io("connecting the socket of the client path"))?;
        self.unconnected = None;
        Ok(())
    }

    fn own_mac(&self) -> Option<Mac> {
        mac(self.control.own_mac().load(Relaxed)).filter(|_| self.control.has_ipsec().load(Relaxed) == 0)
    }

    fn admit(&mut self, client: ClientHash, until_ns: u64) {
        let index = client.index(CLIENTS);
        self.revoke(index);
        self.number += 1;
        word!(self.clients[index].hash).store(client.0, Release);
        word!(self.clients[index].until_ns).store(until_ns, Release);
        word!(self.clients[index].hop).store(HOP_WANTED | (self.number % MAC_VALID), Release);
    }

    fn revoke(&mut self, index: usize) {
        word!(self.clients[index].hop).store(0, SeqCst);
    }

    fn next_hop(&self, index: usize) -> Option<Mac> {
        mac(word!(self.clients[index].hop).load(Relaxed))
    }

    fn receive(&mut self, frame: &mut Frame) -> Option<usize> {
        loop {
            let tail = word!(self.tail).load(Relaxed);
            // SAFETY: `end` is only accessed as an atomic. Once it is published, no program writes the slot
            // until the tail has passed it.
            let bytes = unsafe {
                let slot = &raw mut (*self.memory()).requests[tail as usize % REQUEST_SLOTS];
                if AtomicU32::from_ptr(&raw mut (*slot).end).load(Acquire) != (tail + 1) as u32 {
                    return None;
                }
                let (slot, bytes) = (&*slot, (*slot).bytes as usize);
                frame[..bytes].copy_from_slice(&slot.frame[..bytes]);
                bytes
            };
            word!(self.tail).store(tail + 1, Release);
            if bytes > 0 {
                return Some(bytes);
            }
        }
    }

    fn has_requests(&self) -> bool {
        word!(self.head).load(SeqCst) != word!(self.tail).load(Relaxed)
    }

    fn set_armed(&mut self, is_armed: bool) {
        let _ = self.notifications.consume_raw();
        word!(self.doorbell).store(is_armed.into(), SeqCst);
    }

    fn bell(&self) -> BorrowedFd<'_> {
        self.bell.as_fd()
    }

    fn reply_buffer(&mut self, slot: usize, bytes: usize) -> Option<&mut [u8]> {
        if word!(self.trigger).load(Acquire) != 0 {
            return None;
        }
        // SAFETY: no program reads the replies until `send` publishes a trigger's number.
        let slot = unsafe { &mut (*self.memory()).replies[slot] };
        slot.bytes = bytes as u32;
        Some(&mut slot.frame[..bytes])
    }

    fn send(&mut self, count: usize) -> usize {
        self.number += 1;
        word!(self.staged).store(count as u64, Relaxed);
        word!(self.sent).store(0, Relaxed);
        word!(self.trigger).store(self.number, Release);
        // The trigger holds no client's data, because it leaves the host if the program was detached. It is as long as
        // the first reply, so that the program need not resize it.
        let mut payload = [0; FRAME_BYTES_MAX];
        payload[..8].copy_from_slice(&self.number.to_ne_bytes());
        // SAFETY: only this thread writes the replies.
        let frame_bytes = unsafe { (*self.memory()).replies[0].bytes } as usize;
        // The program runs within this call, and `sent` tells its outcome.
        let _ = self.trigger.send(&payload[..frame_bytes - crate::net::frame::headers_bytes(self.own)]);
        let _ = word!(self.trigger).compare_exchange(self.number, 0, SeqCst, SeqCst);
        word!(self.sent).load(Relaxed) as usize
    }
}

#[cfg(all(test, feature = "fabric"))]
mod tests {
    use electrode_bpf::types::elec_control;
    use libbpf_rs::MapType;

    use super::super::hooks::Hooks;
    use super::*;
    use crate::config::TcMechanism;
    use crate::fabric::{self, Fabric, FabricConfig};
    use crate::net::frame;

    fn control() -> Arc<Control> {
        let options = libbpf_sys::bpf_map_create_opts {
            sz: size_of::<libbpf_sys::bpf_map_create_opts>(),
            map_flags: libbpf_sys::BPF_F_MMAPABLE,
            ..Default::default()
        };
        let bytes = size_of::<elec_control>() as u32;
        let map = MapHandle::create(MapType::Array, Some("control"), 4, bytes, 1, &options);
        Arc::new(Control::new(map.unwrap()).unwrap())
    }

    /// A firewall can hold a trigger back until user space has staged other replies (F14).
    #[test]
    fn only_the_published_trigger_reads_the_replies() {
        if !electrode_testkit::check_root(fabric::available) {
            return;
        }
        if !crate::kernel_version::has_tcx() {
            return electrode_testkit::skip_on_this_kernel("the client path needs Linux 6.6");
        }
        let fabric = Fabric::new(FabricConfig { hosts: 2, ..FabricConfig::default() }).unwrap();
        let [own, client] = [0, 1].map(|host| SocketAddr::new(fabric.host(host).addr(), 7100));
        let test = || {
            let mut programs = Programs::load(own, control()).unwrap();
            let interface = Interface::find(own.ip(), None).unwrap();
            programs.connect(Some(&interface)).unwrap();
            let _hooks =
                Hooks::open(programs.to_attach.to_vec(), interface, TcMechanism::Tcx, false).unwrap();
            let buffer = programs.reply_buffer(0, frame::headers_bytes(client) + 8).unwrap();
            frame::write(buffer, [1, 0].map(|host| fabric.host(host).mac()), own, client, &[7; 8]);
            assert_eq!(programs.send(1), 1);

            let (late, next) = (programs.number, programs.number + 1);
            for (published, arriving, sent) in
                [(0, late, 0), (0, 0, 0), (TRIGGER_BUSY, TRIGGER_BUSY, 0), (next, late, 0), (next, next, 1)]
            {
                word!(programs.sent).store(0, SeqCst);
                word!(programs.trigger).store(published, SeqCst);
                assert_eq!(programs.reply_buffer(1, 64).is_some(), published == 0);
                let _ = programs.trigger.send(&arriving.to_ne_bytes());
                assert_eq!(
                    word!(programs.sent).load(SeqCst),
                    sent,
                    "{arriving} while {published} is published"
                );
            }
        };
        fabric.host(0).netns().run(test).unwrap();
    }
}
