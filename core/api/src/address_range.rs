//! The ranges of the load balancer pool.

use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use ipnet::Ipv4Net;

/// Blocks that cannot be announced on a link.
const SPECIAL_BLOCKS: [(&str, Ipv4Addr, Ipv4Addr); 4] = [
    ("unspecified", Ipv4Addr::new(0, 0, 0, 0), Ipv4Addr::new(0, 255, 255, 255)),
    ("loopback", Ipv4Addr::new(127, 0, 0, 0), Ipv4Addr::new(127, 255, 255, 255)),
    ("link-local", Ipv4Addr::new(169, 254, 0, 0), Ipv4Addr::new(169, 254, 255, 255)),
    ("multicast or reserved", Ipv4Addr::new(224, 0, 0, 0), Ipv4Addr::BROADCAST),
];

/// Parses a range of the load balancer pool: one address, a CIDR, or `FIRST-LAST`.
///
/// # Errors
///
/// If the text has none of these forms, or the range is empty or contains addresses that are not unicast.
pub fn parse_address_range(text: &str) -> Result<RangeInclusive<Ipv4Addr>, String> {
    const FORMS: &str = "use ADDRESS, FIRST-LAST or a CIDR, such as 192.0.2.240-192.0.2.250 or 192.0.2.240/28";
    let text = text.trim();
    let address =
        |part: &str| part.trim().parse::<Ipv4Addr>().map_err(|_| format!("{part:?} is not an IPv4 address; {FORMS}"));
    let (first, last) = if let Some((first, last)) = text.split_once('-') {
        (address(first)?, address(last)?)
    } else if text.contains('/') {
        let net: Ipv4Net = text.parse().map_err(|_| format!("{text:?} is not an IPv4 CIDR; {FORMS}"))?;
        if net != net.trunc() {
            return Err(format!("{text} does not start at its network address; use {} or FIRST-LAST", net.trunc()));
        }
        (net.network(), net.broadcast())
    } else {
        (address(text)?, address(text)?)
    };
    if first > last {
        return Err(format!("{first} comes after {last}; use {last}-{first}"));
    }
    match SPECIAL_BLOCKS.iter().find(|(_, start, end)| first <= *end && *start <= last) {
        Some((name, ..)) => Err(format!("{text} contains {name} addresses; use free addresses of the nodes' network")),
        None => Ok(first..=last),
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    #[test]
    fn address_ranges_are_parsed() {
        let inputs = "192.0.2.7| 192.0.2.240 - 192.0.2.250|192.0.2.128/28|192.0.2.9/32||192.0.2.240-250|\
            192.0.2.9-192.0.2.1|192.0.2.130/28|192.0.2.0/33|fd00::1|0.0.0.0/0|126.0.0.1-128.0.0.1|224.0.0.5";
        let lines: String = inputs.split('|').map(|text| format!("{:?}\n", parse_address_range(text))).collect();
        expect![[r#"
            Ok(192.0.2.7..=192.0.2.7)
            Ok(192.0.2.240..=192.0.2.250)
            Ok(192.0.2.128..=192.0.2.143)
            Ok(192.0.2.9..=192.0.2.9)
            Err("\"\" is not an IPv4 address; use ADDRESS, FIRST-LAST or a CIDR, such as 192.0.2.240-192.0.2.250 or 192.0.2.240/28")
            Err("\"250\" is not an IPv4 address; use ADDRESS, FIRST-LAST or a CIDR, such as 192.0.2.240-192.0.2.250 or 192.0.2.240/28")
            Err("192.0.2.9 comes after 192.0.2.1; use 192.0.2.1-192.0.2.9")
            Err("192.0.2.130/28 does not start at its network address; use 192.0.2.128/28 or FIRST-LAST")
            Err("\"192.0.2.0/33\" is not an IPv4 CIDR; use ADDRESS, FIRST-LAST or a CIDR, such as 192.0.2.240-192.0.2.250 or 192.0.2.240/28")
            Err("\"fd00::1\" is not an IPv4 address; use ADDRESS, FIRST-LAST or a CIDR, such as 192.0.2.240-192.0.2.250 or 192.0.2.240/28")
            Err("0.0.0.0/0 contains unspecified addresses; use free addresses of the nodes' network")
            Err("126.0.0.1-128.0.0.1 contains loopback addresses; use free addresses of the nodes' network")
            Err("224.0.0.5 contains multicast or reserved addresses; use free addresses of the nodes' network")
        "#]].assert_eq(&lines);
    }
}
