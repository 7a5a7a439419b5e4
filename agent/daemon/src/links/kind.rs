//! The kinds of proxy that can open a link.

use watchfire_config::followed::Proxy;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProxyKind {
    Stock(Proxy),
    /// A proxy that uses the library itself. It can only announce addresses.
    Own,
}

impl ProxyKind {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        let stock = Proxy::ALL.iter().copied().map(Self::Stock);
        stock.chain([Self::Own])
    }

    /// Returns the kind that `key` names. A proxy that is not a stock one may use any other key.
    pub(super) fn from_key(key: &str) -> Self {
        Proxy::from_key(key).map_or(Self::Own, Self::Stock)
    }

    pub const fn key(self) -> &'static str {
        match self {
            Self::Stock(proxy) => proxy.key(),
            Self::Own => "own",
        }
    }

    pub(super) const fn stock(self) -> Option<Proxy> {
        match self {
            Self::Stock(proxy) => Some(proxy),
            Self::Own => None,
        }
    }
}
