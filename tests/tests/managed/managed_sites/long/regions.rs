//! Sites of different supervisors, and a journal over three regions.

use std::time::Duration;

use api::{Access, ArchivedDatabase, Database};
use pg_quorum_tests::bank::{self, Bank};
use pg_quorum_tests::service::{TIMEOUT, connect};
use pg_quorum_tests::three_regions::ThreeRegions;
use pg_quorum_tests::{sql, wait_for};

use super::mistakes::interrupt;
use crate::life::Regions;
use crate::managed_sites::{INCREMENT, Sites, sites};

#[test]
fn a_site_is_added_from_another_region_under_load_and_a_follower_takes_no_role() {
    let Regions { west, east } = &mut Regions::start("sites-regions", std::convert::identity);
    let shop = east.create("shop", &[]).uri;
    east.psql(&shop, bank::SCHEMA);
    west.create("journal", &[]);
    let journal = sites(west).uri("journal journal");
    sites(east).run(&format!("enable shop --journal {journal} --site east"));
    let mut bank = Bank::start(std::slice::from_ref(&shop));
    let restart = || {
        west.kill_supervisor();
        west.start_supervisor();
    };
    interrupt(west, &sites(west), "add shop --site west", "enrolling", restart).unwrap();
    let far = west.database::<Access>(&["uri", "shop"]).uri;
    assert_eq!(far.split('@').next(), shop.split('@').next());
    bank.open_at(&far);
    bank.wait_for_progress();
    sites(west).assert_equal("shop", "east, west");
    east.wait_until("shop", "no follower", |it| it.regions.followers.is_empty());
    assert_eq!(west.database::<Vec<Database>>(&["list"]).len(), 2);
    assert_eq!(west.database::<Vec<ArchivedDatabase>>(&["list", "--deleted"]), []);

    west.run(&["follow", "spare", "--of=shop"]);
    assert!(east.refused(&["follow", "journal"]).contains("is a journal"));
    assert!(
        west.refused(&["switchover", "spare"])
            .contains("is a site or a journal")
    );
    assert!(
        west.refused(&["promote", "spare", "--yes"])
            .contains("is a site or a journal")
    );
    bank.wait_for_progress();

    east.supervisor.discard().unwrap();
    (0..6).for_each(|node| east.cluster.kill_node(node));
    bank.wait_for_progress_at([1]);
    sites(west).run("remove shop east --yes");
    bank.finish(std::slice::from_ref(&far));
    west.run(&["promote", "spare", "--skip-archive", "--yes"]);
    let spare: Access = west.database(&["uri", "spare"]);
    assert_eq!(west.psql(&spare.uri, INCREMENT), "1");
}

#[test]
fn no_transfer_is_lost_with_the_region_of_a_site_and_of_the_journals_writer() {
    let mut regions = ThreeRegions::start("sites-three", 2, Duration::from_millis(40));
    regions.create(0, "journal", &[]);
    let east = regions.through(0, &regions.create(0, "shop", &["--regions=az1"]).uri);
    sql::execute(&mut connect(&east), bank::SCHEMA);
    let site = Sites(Box::new(|| regions.quorumctl(1)));
    site.run("enable shop --journal journal --site east");
    let west = regions.through(1, &site.uri("add shop-west --of shop --site west --regions az2"));
    drop(site);
    regions.wait_for_computes("shop-west", &[1]);
    let uris = [east, west];
    let bank = Bank::start(&uris);
    for is_lost in [true, false] {
        bank.wait_for_progress();
        let writer = regions.wait_for_computes("journal", &[0, 1]);
        regions.cut_off(writer);
        if is_lost {
            regions.lose(writer);
        }
        bank.wait_for_progress_at([1 - writer]);
        match is_lost {
            true => regions.bring_back(writer),
            false => regions.reconnect(writer),
        }
    }
    bank.wait_for_progress();
    bank.finish(&uris);
    let site = Sites(Box::new(|| regions.quorumctl(1)));
    wait_for("a supervisor leads", TIMEOUT, || {
        site.try_run::<api::SiteList>("list shop").is_ok()
    });
    site.assert_equal("shop", "east, west");
}
