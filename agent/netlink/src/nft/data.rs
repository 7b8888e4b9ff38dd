//! nftables data values and verdicts, as held in registers, sets and maps.

use crate::wire::Message;

/// Netlink attribute types for a value and a verdict.
pub(super) const DATA_VALUE: u16 = 1;
const DATA_VERDICT: u16 = 2;

/// An nftables verdict.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    Drop,
    Accept,
    Return,
    Jump(String),
    Goto(String),
}

/// The value of a map element.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Data {
    /// A set has no data.
    None,
    Value(Vec<u8>),
    Verdict(Verdict),
}

pub(super) fn write_data(value: &mut Message, data: &Data) {
    match data {
        Data::None => {}
        Data::Value(bytes) => {
            value.attr(DATA_VALUE, bytes);
        }
        Data::Verdict(verdict) => {
            let (code, chain) = match verdict {
                Verdict::Drop => (0, None),
                Verdict::Accept => (1, None),
                Verdict::Jump(chain) => (-3, Some(chain)),
                Verdict::Goto(chain) => (-4, Some(chain)),
                Verdict::Return => (-5, None),
            };
            value.nest(DATA_VERDICT, |verdict| {
                verdict.number_be(1, code as u32);
                if let Some(chain) = chain {
                    verdict.text(2, chain);
                }
            });
        }
    }
}
