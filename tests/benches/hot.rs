//! Benchmarks of the code that runs for each packet or each VIP: `cargo bench -p haclusterd-benches --bench hot`.

use criterion::{BatchSize, Criterion, criterion_group, criterion_main};
use haclusterd_benches::Cluster;
use haclusterd_proto::cluster::Message;
use haclusterd_proto::codec;
use haclusterd_proto::vrrp::{Centis, Coverage, Packet, Repr, Version, Vrid, VrrpPriority};
use std::hint::black_box;

fn codec(bench: &mut Criterion) {
    for vips in [1, 100, 1000] {
        let mut cluster = Cluster::at_rest(3, vips);
        let (_, advert) = cluster.adverts(0).remove(0);
        let bytes = codec::encode(&advert, codec::MAX).expect("it fits");
        bench.bench_function(&format!("codec: encode an advert of {vips} VIPs"), |bencher| {
            bencher.iter(|| codec::encode(black_box(&advert), codec::MAX));
        });
        bench.bench_function(&format!("codec: decode an advert of {vips} VIPs"), |bencher| {
            bencher.iter(|| codec::decode::<Message>(black_box(&bytes)));
        });
    }
}

fn vrrp(bench: &mut Criterion) {
    let (source, group) =
        ("10.0.0.11".parse().expect("an address"), "224.0.0.18".parse().expect("an address"));
    for addresses in [1, 20] {
        let repr = Repr {
            version: Version::V3 {
                interval: Centis::new(100).expect("in range"),
                coverage: Coverage::PseudoHeader,
            },
            vrid: Vrid::new(51).expect("in range"),
            priority: VrrpPriority(150),
            addresses: (0..addresses).map(|last| [10, 0, 0, last].into()).collect(),
        };
        let packet = repr.emit(source, group);
        bench.bench_function(&format!("vrrp: check an advert of {addresses} addresses"), |bencher| {
            bencher.iter(|| Packet::check(black_box(&packet), source, group).map(|packet| packet.priority()));
        });
    }
}

/// A voter answers an advert that changes nothing.
fn engine(bench: &mut Criterion) {
    for (nodes, vips) in [(3, 1), (3, 1000), (100, 1)] {
        let mut cluster = Cluster::at_rest(nodes, vips);
        let sent = cluster.adverts(0);
        let (to, message) = sent.into_iter().find(|(to, _)| *to == 1).expect("each voter receives an advert");
        let Message::Advert(mut advert) = message else { panic!("not an advert") };
        let now = cluster.now;
        bench.bench_function(&format!("engine: an advert at rest, {nodes} nodes, {vips} VIPs"), |bencher| {
            bencher.iter(|| {
                advert.seq += 1;
                cluster.engines[to].handle(Cluster::input(0, Message::Advert(advert.clone())), now)
            });
        });
    }
}

/// What `status` and a failover cost the engines of a large site.
fn many_vips(bench: &mut Criterion) {
    let cluster = Cluster::at_rest(3, 1000);
    let mut moved = cluster.clone();
    moved.fail_over();
    let vips = moved.engines[0].snapshot(moved.now).vips;
    assert!(vips.iter().all(|vip| vip.owner.is_some() && !vip.owned_here), "the failover has not ended");

    bench.bench_function("engine: a snapshot of 1000 VIPs", |bencher| {
        bencher.iter(|| cluster.engines[0].snapshot(cluster.now));
    });
    bench.bench_function("engine: a failover of 1000 VIPs", |bencher| {
        bencher.iter_batched_ref(|| cluster.clone(), Cluster::fail_over, BatchSize::LargeInput);
    });
}

criterion_group!(benches, codec, vrrp, engine, many_vips);
criterion_main!(benches);
