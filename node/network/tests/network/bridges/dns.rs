//! The DNS server in a container.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use corten_network::{EMBEDDED_DNS, Names};
use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::RecordType::{self, A, AAAA, PTR};

use super::{Container, bridge};
use crate::common::Machine;
use crate::common::cluster::Cluster;
use crate::dns::{addresses, question, upstream_response};

const WEB: [Ipv4Addr; 2] = [Ipv4Addr::new(10, 208, 0, 7), Ipv4Addr::new(10, 208, 0, 8)];

struct Web {
    may_forward: bool,
}

impl Names for Web {
    fn addresses(&self, name: &str) -> Vec<IpAddr> {
        WEB.into_iter().map(IpAddr::V4).filter(|_| name == "my_web").collect()
    }

    fn name(&self, address: IpAddr) -> Option<String> {
        WEB.map(IpAddr::V4).contains(&address).then(|| "my_web.net".to_owned())
    }

    fn may_forward(&self) -> bool {
        self.may_forward
    }
}

fn lookup(container: &Container, name: &str, kind: RecordType) -> Message {
    lookup_at(EMBEDDED_DNS, container, name, kind)
}

fn lookup_at(server: Ipv4Addr, container: &Container, name: &str, kind: RecordType) -> Message {
    let query = question(name, kind);
    container.namespace.run(move || {
        let (socket, mut buffer) = (UdpSocket::bind("0.0.0.0:0").expect("bind"), [0; 512]);
        socket.set_read_timeout(Some(Duration::from_secs(20))).expect("a timeout");
        socket.connect((server, 53)).expect("connect");
        socket.send(&query).expect("send");
        let length = socket.recv(&mut buffer).expect("a response");
        Message::from_vec(&buffer[..length]).expect("a message")
    })
}

/// Answers every query on port 53 of the thread's namespace with 192.0.2.`host`.
fn serve(address: &str, host: u8) {
    let socket = UdpSocket::bind((address, 53)).expect("port 53 is free");
    std::thread::spawn(move || {
        let mut buffer = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut buffer) {
            socket.send_to(&upstream_response(&buffer[..length], &[host]), client).expect("send");
        }
    });
}

#[test]
fn container_names_are_served_and_others_forwarded() {
    let Some(machine) = Machine::new() else { return };
    machine.run(|| async {
        let cluster = Cluster::start().await;
        let bridges = cluster.network.bridges();
        serve("127.0.0.1", 1);
        let a = Container::start(&bridges, "a", &bridge(0), 2);
        let through_cluster = lookup_at(bridges.cluster_dns(), &a, "example.test.", A);
        assert_eq!(addresses(&through_cluster), [Ipv4Addr::new(192, 0, 2, 1)], "as on the default network");
        let start = |may_forward, servers: &[_]| {
            bridges.serve_dns(a.namespace.path(), Box::new(Web { may_forward }), servers).expect("a server")
        };
        let server = start(true, &[]);
        let _listener = a.namespace.run(|| {
            serve("0.0.0.0", 2);
            TcpListener::bind("0.0.0.0:53").expect("port 53 is free")
        });
        assert_eq!(addresses(&lookup(&a, "My_Web.", A)), WEB);
        let other_type = lookup(&a, "my_web.", AAAA);
        assert_eq!((other_type.metadata.response_code, other_type.answers.len()), (ResponseCode::NoError, 0));
        assert_eq!(lookup(&a, "7.0.208.10.in-addr.arpa.", PTR).answers[0].data.to_string(), "my_web.net.");
        assert_eq!(addresses(&lookup(&a, "example.test.", A)), [Ipv4Addr::new(192, 0, 2, 1)], "the host's resolver");
        let over_tcp = a.namespace.run(|| {
            let (mut stream, query) =
                (TcpStream::connect((EMBEDDED_DNS, 53)).expect("connect"), question("my_web.", A));
            stream.write_all(&[&(query.len() as u16).to_be_bytes()[..], &query].concat()).expect("send");
            stream.shutdown(std::net::Shutdown::Write).expect("shutdown");
            let mut response = Vec::new();
            stream.read_to_end(&mut response).expect("a response");
            Message::from_vec(&response[2..]).expect("a message")
        });
        assert_eq!(addresses(&over_tcp), WEB);

        drop(server);
        let server = start(true, &[Ipv4Addr::LOCALHOST.into()]);
        assert_eq!(addresses(&lookup(&a, "example.test.", A)), [Ipv4Addr::new(192, 0, 2, 2)], "the container's");
        drop(server);
        let _server = start(false, &[]);
        assert_eq!(lookup(&a, "example.test.", A).metadata.response_code, ResponseCode::ServFail);
    });
}
