//! What registers, sets and maps hold.

use crate::wire::Message;

/// The attributes of data: a value, or a verdict.
pub(super) const DATA_VALUE: u16 = 1;
const DATA_VERDICT: u16 = 2;

/// Where a packet goes next.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    Drop,
    Accept,
    Return,
    Jump(String),
    Goto(String),
}

/// What a map gives for a key.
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
