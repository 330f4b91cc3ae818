//! Kubernetes' libraries for IP addresses and CIDR ranges.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::Param::{self, Bool, Int, Str};
use super::{Function, Overload, function, global, method, with_string};
use crate::cost::Cost;
use crate::types::Opaque;
use crate::value::{Cidr, Fault, Outcome, Value};

pub(super) static FUNCTIONS: &[Function] = &[
    function("ip", &[global(&[Str], IP).costs(Cost::Parse(1)), method(&[CIDR], IP)], |args, _| match args {
        [Value::Cidr(cidr)] => Ok(Value::Ip(cidr.address)),
        _ => with_string(args, |text| Ok(Value::Ip(parse_ip(text)?))),
    }),
    function("isIP", TEST_TEXT, |args, _| with_string(args, |text| Ok(Value::Bool(parse_ip(text).is_ok())))),
    function("ip.isCanonical", &[global(&[Str], Bool).costs(Cost::Parse(2))], |args, _| {
        with_string(args, |text| Ok(Value::Bool(parse_ip(text)?.to_string() == text)))
    }),
    function("family", &[method(&[IP], Int)], |args, _| Ok(Value::Int(if ip(args)?.is_ipv4() { 4 } else { 6 }))),
    function("isUnspecified", TEST_IP, |args, _| Ok(Value::Bool(ip(args)?.is_unspecified()))),
    function("isLoopback", TEST_IP, |args, _| Ok(Value::Bool(ip(args)?.is_loopback()))),
    function("isLinkLocalUnicast", TEST_IP, |args, _| Ok(Value::Bool(is_link_local_unicast(ip(args)?)))),
    function("isLinkLocalMulticast", TEST_IP, |args, _| Ok(Value::Bool(is_link_local_multicast(ip(args)?)))),
    function("isGlobalUnicast", TEST_IP, |args, _| Ok(Value::Bool(is_global_unicast(ip(args)?)))),
    function("cidr", &[global(&[Str], CIDR).costs(Cost::Parse(1))], |args, _| {
        with_string(args, |text| Ok(Value::Cidr(parse_cidr(text)?)))
    }),
    function("isCIDR", TEST_TEXT, |args, _| with_string(args, |text| Ok(Value::Bool(parse_cidr(text).is_ok())))),
    function("masked", &[method(&[CIDR], CIDR)], |args, _| Ok(Value::Cidr(cidr(args)?.masked()))),
    function("prefixLength", &[method(&[CIDR], Int)], |args, _| Ok(Value::Int(cidr(args)?.prefix_length.into()))),
    function(
        "containsIP",
        &[
            method(&[CIDR, IP], Bool).costs(Cost::Contains { range: false, parse: false }),
            method(&[CIDR, Str], Bool).costs(Cost::Contains { range: false, parse: true }),
        ],
        |args, _| {
            let address = if let Value::String(text) = &args[1] { parse_ip(text)? } else { ip(&args[1..])? };
            Ok(Value::Bool(cidr(args)?.contains(address)))
        },
    ),
    function(
        "containsCIDR",
        &[
            method(&[CIDR, CIDR], Bool).costs(Cost::Contains { range: true, parse: false }),
            method(&[CIDR, Str], Bool).costs(Cost::Contains { range: true, parse: true }),
        ],
        |args, _| contains_range(args),
    ),
];

pub(super) const IP: Param = Param::Opaque(Opaque::Ip);
pub(super) const CIDR: Param = Param::Opaque(Opaque::Cidr);
const TEST_TEXT: &[Overload] = &[global(&[Str], Bool).costs(Cost::Parse(1))];
const TEST_IP: &[Overload] = &[method(&[IP], Bool)];

impl Cidr {
    fn masked(self) -> Self {
        let length = u32::from(self.prefix_length);
        let address = match self.address {
            IpAddr::V4(v4) => Ipv4Addr::from_bits(v4.to_bits() & !u32::MAX.unbounded_shr(length)).into(),
            IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() & !u128::MAX.unbounded_shr(length)).into(),
        };
        Self { address, ..self }
    }

    fn contains(self, address: IpAddr) -> bool {
        Self { address, ..self }.masked() == self.masked()
    }
}

fn ip(args: &[Value<'_>]) -> Result<IpAddr, Fault> {
    if let Value::Ip(address) = args[0] { Ok(address) } else { Err(Fault::NoOverload) }
}

fn cidr(args: &[Value<'_>]) -> Result<Cidr, Fault> {
    if let Value::Cidr(cidr) = args[0] { Ok(cidr) } else { Err(Fault::NoOverload) }
}

fn contains_range<'a>(args: &[Value<'a>]) -> Outcome<'a> {
    let outer = cidr(args)?;
    let inner = if let Value::String(text) = &args[1] { parse_cidr(text)? } else { cidr(&args[1..])? };
    Ok(Value::Bool(outer.prefix_length <= inner.prefix_length && outer.contains(inner.address)))
}

fn parse_ip(text: &str) -> Result<IpAddr, String> {
    match text.parse() {
        Ok(IpAddr::V6(v6)) if v6.to_ipv4_mapped().is_some() => {
            Err(format!("IPv4-mapped IPv6 address {text:?} is not allowed"))
        }
        Ok(address) => Ok(address),
        Err(_) if text.split_once('%').is_some_and(|(address, _)| address.parse::<Ipv6Addr>().is_ok()) => {
            Err(format!("IP address {text:?} with zone value is not allowed"))
        }
        Err(_) => Err(format!("IP Address {text:?} parse error during conversion from string: unable to parse IP")),
    }
}

fn parse_cidr(text: &str) -> Result<Cidr, String> {
    let invalid =
        |problem: &str| format!("network address parse error during conversion from string: {text:?}: {problem}");
    let (address, length) = text.rsplit_once('/').ok_or_else(|| invalid("no '/'"))?;
    let address = parse_ip(address).map_err(|problem| invalid(&problem))?;
    let max_length = if address.is_ipv4() { 32 } else { 128 };
    let prefix_length = length.parse().ok().filter(|parsed: &u8| *parsed <= max_length && parsed.to_string() == length);
    Ok(Cidr { address, prefix_length: prefix_length.ok_or_else(|| invalid("prefix length out of range"))? })
}

fn is_link_local_unicast(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    }
}

fn is_link_local_multicast(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => v4.octets().starts_with(&[224, 0, 0]),
        IpAddr::V6(v6) => v6.segments()[0] & 0xff0f == 0xff02,
    }
}

fn is_global_unicast(address: IpAddr) -> bool {
    let is_special = address.is_unspecified() || address.is_loopback() || address == Ipv4Addr::BROADCAST;
    !(is_special || address.is_multicast() || is_link_local_unicast(address))
}
