//! A node has more MAC addresses than fit into its record.

use super::sites::Site;
use haclusterd_engine::Input;
use haclusterd_proto::MacAddr;
use haclusterd_sim::world::SECOND;

#[test]
fn vip_on_many_interfaces_moves() {
    for count in [17, 30, 100] {
        let mut site = Site::on_lan(1);
        let macs: Vec<MacAddr> = (0..count).map(|n| MacAddr([6, 9, 9, 9, 9, n])).collect();
        site.world.feed(0, Input::Macs(macs.clone()));
        site.run(2 * SECOND);
        assert!(site.world.engine(0).record().is_sound(), "other nodes accept the record");
        let vip = site.status(0).id;
        for mac in macs {
            site.world.feed(2, Input::AddressAnswered { vip, mac });
        }
        site.run(SECOND);
        site.move_to(2, false).unwrap();
        site.until_served_by(2, SECOND);
    }
}
