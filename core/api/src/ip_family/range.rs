//! Address families, and arithmetic on the addresses and ranges of either. Pure.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// An address range: network address and prefix length.
pub type Range = (IpAddr, u8);

/// An address family. Routes and nftables use the same numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum Family {
    #[default]
    V4 = libc::AF_INET as u8,
    V6 = libc::AF_INET6 as u8,
}

impl Family {
    pub(crate) const BOTH: &[Self] = &[Self::V4, Self::V6];
    pub(crate) const ONLY_V4: &[Self] = &[Self::V4];

    pub(crate) fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    pub(crate) fn from_number(number: u8) -> Option<Self> {
        Self::BOTH.iter().copied().find(|family| *family as u8 == number)
    }

    pub(crate) fn contains(self, address: IpAddr) -> bool {
        Self::of(address) == self
    }

    /// Returns the first address of this family.
    pub(crate) fn find(self, addresses: impl IntoIterator<Item = IpAddr>) -> Option<IpAddr> {
        addresses.into_iter().find(|address| self.contains(*address))
    }

    /// Returns the first range of this family.
    pub(crate) fn find_range(self, ranges: impl IntoIterator<Item = Range>) -> Option<Range> {
        ranges.into_iter().find(|range| self.contains(range.0))
    }

    /// The length of an address.
    pub(crate) fn bits(self) -> u8 {
        self.select(32, 128)
    }

    pub(crate) fn bytes(self) -> u32 {
        u32::from(self.bits() / 8)
    }

    pub(crate) fn unspecified(self) -> IpAddr {
        self.address(0)
    }

    pub(crate) fn localhost(self) -> IpAddr {
        self.select(Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into())
    }

    pub(crate) fn loopback(self) -> Range {
        (self.localhost(), self.select(8, 128))
    }

    pub(crate) fn multicast(self) -> Range {
        self.select((self.address(0xe << 28), 4), (self.address(0xff << 120), 8))
    }

    /// Converts the low bits of a number.
    pub(crate) fn address(self, number: u128) -> IpAddr {
        self.select(Ipv4Addr::from_bits(number as u32).into(), Ipv6Addr::from_bits(number).into())
    }

    /// The mask of a prefix.
    pub(crate) fn mask(self, prefix: u8) -> IpAddr {
        self.address(!self.host_bits(prefix))
    }

    fn host_bits(self, prefix: u8) -> u128 {
        u128::MAX.checked_shr(u32::from(128 - self.bits()) + u32::from(prefix)).unwrap_or(0)
    }

    pub(crate) fn select<T>(self, ipv4: T, ipv6: T) -> T {
        if self == Self::V4 { ipv4 } else { ipv6 }
    }
}

impl fmt::Display for Family {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.select("IPv4", "IPv6"))
    }
}

pub(crate) fn to_number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

/// The bytes of an address, in network order.
pub(crate) fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().into(),
        IpAddr::V6(address) => address.octets().into(),
    }
}

/// The inverse of [`octets`].
pub(crate) fn from_octets(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

pub(crate) fn ipv4(address: IpAddr) -> Option<Ipv4Addr> {
    match address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

/// The range of one address.
pub(crate) fn single(address: impl Into<IpAddr>) -> Range {
    let address = address.into();
    (address, Family::of(address).bits())
}

/// Whether a range contains an address.
pub(crate) fn in_range((network, prefix): (impl Into<IpAddr>, u8), address: impl Into<IpAddr>) -> bool {
    let network = network.into();
    let address = address.into();
    let family = Family::of(network);
    family.contains(address) && (to_number(network) ^ to_number(address)) & !family.host_bits(prefix) == 0
}

/// Whether any of the ranges contains an address.
pub(crate) fn in_any(ranges: &[Range], address: IpAddr) -> bool {
    ranges.iter().any(|range| in_range(*range, address))
}

pub(crate) fn first_address((network, prefix): Range) -> IpAddr {
    let family = Family::of(network);
    family.address(to_number(network) & !family.host_bits(prefix))
}

pub(crate) fn last_address((network, prefix): Range) -> IpAddr {
    let family = Family::of(network);
    family.address(to_number(network) | family.host_bits(prefix))
}

/// The address at an offset in a range, if the range is large enough.
pub(crate) fn nth_address(range: Range, offset: u128) -> Option<IpAddr> {
    let family = Family::of(range.0);
    (offset <= family.host_bits(range.1)).then(|| family.address(to_number(first_address(range)) + offset))
}

/// Parses a CIDR, and clears its host bits.
pub(crate) fn parse_range(text: &str) -> Option<Range> {
    let (address, prefix) = text.split_once('/')?;
    let address = address.parse().ok()?;
    let prefix = prefix.parse().ok().filter(|prefix| *prefix <= Family::of(address).bits())?;
    Some((first_address((address, prefix)), prefix))
}

pub(crate) fn cidr((network, prefix): Range) -> String {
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
