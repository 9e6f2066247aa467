//! Errors of the fence, with what an operator can do about them.

use super::socket::{self, ANSWER_TIMEOUT, Refusal};
use super::{MAX_ATTEMPTS, MAX_GUARDED, table, wire};
use rustix::io::Errno;
use std::io;
use std::time::Duration;

#[derive(Debug, thiserror::Error)]
pub enum FenceError {
    #[error(
        "nf_tables needs CAP_NET_ADMIN: run haclusterd as root, or with AmbientCapabilities=CAP_NET_ADMIN in \
         its unit"
    )]
    Capability,
    #[error(
        "this kernel cannot {step}: that needs {needs}. Without the fence, if the daemon is killed or hangs, \
         this host may answer for a VIP up to 1.1 s after another node has taken it over"
    )]
    Unsupported { step: &'static str, needs: &'static str },
    #[error(
        "this kernel lets no nftables rule change packets in an unprivileged container, so a switchover resets open \
         connections: to drain them, use a privileged container or a virtual machine"
    )]
    Unprivileged,
    #[error("the kernel refused to {step}: {source}{text}")]
    Refused { step: &'static str, source: io::Error, text: String },
    #[error("the kernel did not answer within {} ms", ANSWER_TIMEOUT.as_millis())]
    NoAnswer,
    #[error(
        "renewing the fence took {} ms, {MAX_ATTEMPTS} times in a row; it is closed now, because it would \
         have ended too late",
        took.as_millis()
    )]
    Late { took: Duration },
    #[error("cannot guard {0} addresses; the limit is {MAX_GUARDED}")]
    TooMany(usize),
}

impl From<Refusal> for FenceError {
    fn from(refusal: Refusal) -> FenceError {
        let Refusal { errno, step, text } = refusal;
        let is_chain = matches!(step, table::INGRESS_STEP | table::EGRESS_STEP | table::IP_STEP);
        let is_request = matches!(step, table::LIST_STEP | socket::GENERATION_STEP);
        match errno {
            Errno::PERM if is_request || step == wire::BEGIN_STEP => FenceError::Capability,
            Errno::AGAIN if step == socket::ANSWER_STEP => FenceError::NoAnswer,
            Errno::OPNOTSUPP | Errno::PROTONOSUPPORT | Errno::AFNOSUPPORT => FenceError::unsupported(step),
            // The kernel does not know this kind of chain. A missing interface is not the reason, because then the
            // fence tries again without that interface.
            Errno::NOENT if is_chain => FenceError::unsupported(step),
            // The answer of netfilter if nf_tables is not available.
            Errno::INVAL if is_request => FenceError::unsupported(step),
            _ => {
                let text = text.map_or(String::new(), |text| format!(" ({text})"));
                FenceError::Refused { step, source: errno.into(), text }
            }
        }
    }
}

impl FenceError {
    /// The error for a step that the kernel does not support.
    pub(super) fn unsupported(step: &'static str) -> FenceError {
        let needs = match step {
            table::EGRESS_STEP => "CONFIG_NETFILTER_EGRESS, available since Linux 5.16",
            table::INGRESS_STEP => "CONFIG_NETFILTER_INGRESS and CONFIG_NF_TABLES_NETDEV",
            table::IP_STEP => "CONFIG_NF_TABLES_IPV4, CONFIG_NF_TABLES_IPV6 and CONFIG_NF_TABLES_ARP",
            table::EXPIRATION_STEP => "Linux 5.3",
            table::TABLE_STEP => "CONFIG_NF_TABLES_NETDEV",
            _ => "CONFIG_NF_TABLES",
        };
        FenceError::Unsupported { step, needs }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_names_the_missing_kernel_feature() {
        let message = |errno, step| FenceError::from(Refusal { errno, step, text: None }).to_string();
        assert!(
            message(Errno::OPNOTSUPP, table::EGRESS_STEP)
                .contains("NETFILTER_EGRESS, available since Linux 5.16")
        );
        assert!(message(Errno::NOENT, table::INGRESS_STEP).contains("CONFIG_NF_TABLES_NETDEV"));
        assert!(message(Errno::INVAL, table::LIST_STEP).contains("CONFIG_NF_TABLES."));
        assert!(message(Errno::PERM, wire::BEGIN_STEP).contains("CAP_NET_ADMIN"));
        assert!(message(Errno::NOENT, "do it").starts_with("the kernel refused to do it: "));
    }
}
