//! Arithmetic on the addresses and ranges of either family.

use std::net::{IpAddr, Ipv4Addr};

use super::IpFamily;

/// An address range: network address and prefix length.
pub type Range = (IpAddr, u8);

/// Returns an address as a number.
#[must_use]
pub fn to_number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

/// The bytes of an address, in network order.
#[must_use]
pub fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().into(),
        IpAddr::V6(address) => address.octets().into(),
    }
}

/// The inverse of [`octets`].
#[must_use]
pub fn from_octets(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Returns the address if it is IPv4.
#[must_use]
pub fn ipv4(address: IpAddr) -> Option<Ipv4Addr> {
    match address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

/// The range of one address.
#[must_use]
pub fn single(address: impl Into<IpAddr>) -> Range {
    let address = address.into();
    (address, IpFamily::of(address).bits())
}

/// Whether a range contains an address.
#[must_use]
pub fn in_range((network, prefix): (impl Into<IpAddr>, u8), address: impl Into<IpAddr>) -> bool {
    let network = network.into();
    let address = address.into();
    let family = IpFamily::of(network);
    family.contains(address) && (to_number(network) ^ to_number(address)) & !family.host_bits(prefix) == 0
}

/// Whether any of the ranges contains an address.
#[must_use]
pub fn in_any(ranges: &[Range], address: IpAddr) -> bool {
    ranges.iter().any(|range| in_range(*range, address))
}

/// Returns the network address.
#[must_use]
pub fn first_address((network, prefix): Range) -> IpAddr {
    let family = IpFamily::of(network);
    family.address(to_number(network) & !family.host_bits(prefix))
}

/// Returns the address with all host bits set.
#[must_use]
pub fn last_address((network, prefix): Range) -> IpAddr {
    let family = IpFamily::of(network);
    family.address(to_number(network) | family.host_bits(prefix))
}

/// The address at an offset in a range, if the range is large enough.
#[must_use]
pub fn nth_address(range: Range, offset: u128) -> Option<IpAddr> {
    let family = IpFamily::of(range.0);
    (offset <= family.host_bits(range.1)).then(|| family.address(to_number(first_address(range)) + offset))
}

/// Parses a CIDR, and clears its host bits.
#[must_use]
pub fn parse_range(text: &str) -> Option<Range> {
    let (address, prefix) = text.split_once('/')?;
    let address = address.parse().ok()?;
    let prefix = prefix.parse().ok().filter(|prefix| *prefix <= IpFamily::of(address).bits())?;
    Some((first_address((address, prefix)), prefix))
}

/// Formats a range.
#[must_use]
pub fn cidr((network, prefix): Range) -> String {
    format!("{network}/{prefix}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_holds_the_addresses_of_its_family_from_the_first_to_the_last() {
        for (text, first, last, outside) in [
            ("10.42.1.7/24", "10.42.1.0", "10.42.1.255", "10.42.2.0"),
            ("0.0.0.0/0", "0.0.0.0", "255.255.255.255", "::1"),
            ("192.0.2.1/32", "192.0.2.1", "192.0.2.1", "::c000:201"),
            ("fd00:42::9/64", "fd00:42::", "fd00:42::ffff:ffff:ffff:ffff", "fd00:42:0:1::"),
            ("::/0", "::", "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff", "10.0.0.1"),
            ("::1/128", "::1", "::1", "::"),
        ] {
            let range = parse_range(text).unwrap();
            let [first, last, outside] = [first, last, outside].map(|it| it.parse::<IpAddr>().unwrap());
            assert_eq!([range.0, last_address(range)], [first, last]);
            assert_eq!([first, last, outside].map(|it| in_range(range, it)), [true, true, false], "{text}");
            assert_eq!(nth_address(range, to_number(last) - to_number(first)), Some(last));
        }
        assert_eq!(nth_address(parse_range("fd00::/120").unwrap(), 256), None);
        assert_eq!(["10.0.0.0/33", "::/129", "10.0.0.0"].map(parse_range), [None; 3]);
    }
}
