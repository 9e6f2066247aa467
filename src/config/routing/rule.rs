//! Parses one routing rule.

use super::{Words, number, range, set_once, table};
use ipnet::IpNet;

/// Priority of a rule that names none, as in keepalived. The kernel would choose a different one each time.
const PRIORITY: u32 = 16384;
const PROTOCOLS: [(&str, u8); 9] = [
    ("icmp", 1),
    ("tcp", 6),
    ("udp", 17),
    ("gre", 47),
    ("esp", 50),
    ("ah", 51),
    ("ipv6-icmp", 58),
    ("icmpv6", 58),
    ("sctp", 132),
];

/// What happens to a packet that matches the rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Look the packet up in the routing table with this number.
    Table(u32),
    Blackhole,
    Unreachable,
    Prohibit,
}

/// A routing rule. `None` matches everything.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    /// As configured.
    pub text: String,
    pub ipv6: bool,
    /// The rule applies to packets that do not match.
    pub not: bool,
    pub from: Option<IpNet>,
    pub to: Option<IpNet>,
    pub iif: Option<String>,
    pub oif: Option<String>,
    /// Firewall mark and its mask.
    pub mark: Option<(u32, u32)>,
    pub tos: u8,
    pub protocol: Option<u8>,
    /// First and last source port.
    pub sport: Option<(u16, u16)>,
    pub dport: Option<(u16, u16)>,
    /// First and last user ID.
    pub users: Option<(u32, u32)>,
    /// Ignores routes with this or a shorter prefix length.
    pub suppress: Option<u32>,
    pub priority: u32,
    pub action: Action,
}

impl Rule {
    /// Two rules of a host must differ in this.
    #[must_use]
    pub(crate) fn key(&self) -> String {
        format!("{:?}", Rule { text: String::new(), ..self.clone() })
    }
}

/// The words read so far.
#[derive(Default)]
struct Draft {
    not: bool,
    from: Option<Option<IpNet>>,
    to: Option<Option<IpNet>>,
    iif: Option<String>,
    oif: Option<String>,
    mark: Option<(u32, u32)>,
    tos: Option<u8>,
    protocol: Option<u8>,
    sport: Option<(u16, u16)>,
    dport: Option<(u16, u16)>,
    users: Option<(u32, u32)>,
    suppress: Option<u32>,
    priority: Option<u32>,
    action: Option<Action>,
}

/// Parses a rule. `ipv6` is its family if it contains no address.
pub(crate) fn read(text: &str, ipv6: bool) -> Result<Rule, String> {
    let mut words = Words::new(text);
    let mut draft = Draft::default();
    while let Some(word) = words.rest.next() {
        draft.take(word, &mut words)?;
    }
    let ipv6 = words.ipv6.unwrap_or(ipv6);
    let action = draft.action.ok_or("missing table, blackhole, unreachable or prohibit")?;
    if draft.suppress.is_some() && !matches!(action, Action::Table(_)) {
        return Err("suppress_prefixlength needs a table".into());
    }
    Ok(Rule {
        text: text.to_owned(),
        ipv6,
        not: draft.not,
        from: draft.from.flatten(),
        to: draft.to.flatten(),
        iif: draft.iif,
        oif: draft.oif,
        mark: draft.mark,
        tos: draft.tos.unwrap_or_default(),
        protocol: draft.protocol,
        sport: draft.sport,
        dport: draft.dport,
        users: draft.users,
        suppress: draft.suppress,
        priority: draft.priority.unwrap_or(PRIORITY),
        action,
    })
}

impl Draft {
    /// Stores one word with its value.
    fn take(&mut self, word: &str, words: &mut Words<'_>) -> Result<(), String> {
        match word {
            "not" => {
                self.not = true;
                Ok(())
            }
            "from" => set_once(&mut self.from, word, net(word, words)?),
            "to" => set_once(&mut self.to, word, net(word, words)?),
            "iif" | "dev" => set_once(&mut self.iif, word, words.interface(word)?),
            "oif" => set_once(&mut self.oif, word, words.interface(word)?),
            "fwmark" => set_once(&mut self.mark, word, mark(words.value(word)?)?),
            "tos" | "dsfield" => set_once(&mut self.tos, word, words.number(word)?),
            "ipproto" => set_once(&mut self.protocol, word, protocol(words.value(word)?)?),
            "sport" => set_once(&mut self.sport, word, range(word, words.value(word)?)?),
            "dport" => set_once(&mut self.dport, word, range(word, words.value(word)?)?),
            "uidrange" => set_once(&mut self.users, word, range(word, words.value(word)?)?),
            "suppress_prefixlength" => set_once(&mut self.suppress, word, words.number(word)?),
            "priority" | "preference" | "order" | "pref" => {
                set_once(&mut self.priority, word, words.number(word)?)
            }
            "table" | "lookup" => {
                set_once(&mut self.action, "the action", Action::Table(table::table(words.value(word)?)?))
            }
            "blackhole" => set_once(&mut self.action, "the action", Action::Blackhole),
            "unreachable" => set_once(&mut self.action, "the action", Action::Unreachable),
            "prohibit" => set_once(&mut self.action, "the action", Action::Prohibit),
            "proto" | "protocol" => {
                Err(format!("{word} is not allowed: haclusterd marks its own rules with it"))
            }
            _ => Err(format!("unknown word {word}")),
        }
    }
}

/// `None` for `all`.
fn net(word: &str, words: &mut Words<'_>) -> Result<Option<IpNet>, String> {
    match words.value(word)? {
        "all" | "any" | "default" => Ok(None),
        text => words.net(text).map(|net| Some(net).filter(|net| net.prefix_len() > 0)),
    }
}

fn mark(text: &str) -> Result<(u32, u32), String> {
    let (mark, mask) = text.split_once('/').map_or((text, None), |(mark, mask)| (mark, Some(mask)));
    let parse = || Some((number(mark)?, mask.map_or(Some(u32::MAX), number)?));
    parse().ok_or_else(|| format!("expected MARK or MARK/MASK after fwmark, got {text}"))
}

fn protocol(text: &str) -> Result<u8, String> {
    let named = PROTOCOLS.iter().find(|(name, _)| *name == text).map(|(_, number)| *number);
    let number = named.or_else(|| text.parse().ok()).filter(|number| *number > 0);
    number.ok_or_else(|| format!("unknown protocol {text}, write its number"))
}

#[cfg(test)]
mod tests;
