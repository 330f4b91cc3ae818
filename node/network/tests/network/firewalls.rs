//! Pod traffic through real firewalls, each in network and mount namespaces of its own.

use corten_network::{Config, Problem, diagnose, purge};
use expect_test::expect;

use crate::common::cluster::{API, Cluster, WEB, first_word};
use crate::common::echo::{request_tcp, serve_tcp};
use crate::common::shell::{Daemon, sh, unshare_mounts};
use crate::common::{Machine, NODE, Namespace, OUTSIDE, config, until};

/// Runs a test on a node that has the firewall programs.
fn with_firewalls<F: Future<Output = ()>>(test: impl FnOnce(Namespace) -> F + Send + 'static) {
    let Some(machine) = Machine::new() else { return };
    install_firewalls(&machine);
    let outside = machine.outside.clone();
    machine.run(move || test(outside));
}

/// Gives a node the firewall programs, which `cargo xtask test` unpacks. Its /run is empty, so the machine's own system
/// bus is out of reach.
pub(crate) fn install_firewalls(machine: &Machine) {
    let tree = std::env::var_os("CORTEN_FIREWALLS").expect("CORTEN_FIREWALLS is set by `cargo xtask test`");
    machine.node.run(move || {
        unshare_mounts();
        std::env::set_current_dir(tree).expect("the unpacked packages");
        sh("mount -t tmpfs -o mode=755 tmpfs /run; mount -t tmpfs tmpfs /var/log; mkdir /run/dbus
            for d in etc usr; do
                mkdir /run/$d /run/$d-work
                mount -t overlay overlay -o lowerdir=$d:/$d,upperdir=/run/$d,workdir=/run/$d-work /$d
            done
            for p in iptables ip6tables; do for s in '' -save -restore; do ln -sf xtables-nft-multi /usr/sbin/$p$s; done; done
            cp /usr/share/ufw/iptables/*.rules /usr/share/ufw/ufw.conf /etc/ufw; : >/etc/ufw/sysctl.conf");
    });
}

/// Returns the problems of a firewall that blocks pods, whether or not Corten could repair them.
fn blocking() -> Vec<Problem> {
    diagnose(&config().cluster_ranges, false)
}

async fn check_allowed(cluster: &Cluster, outside: &Namespace) {
    until("the firewall accepts pod traffic", || blocking().is_empty()).await;
    cluster.check_paths(outside);
    until("no problem is reported", || cluster.network.problems().borrow().is_empty()).await;
}

/// The firewall still protects the host's ports and the pods' own addresses.
fn check_closed(cluster: &Cluster, outside: &Namespace) {
    let targets = [(NODE, 9000), (cluster.pods[0].address, 8080)];
    outside.run(move || {
        sh(&format!("ip route replace 10.42.0.0/16 via {NODE}"));
        let attempts = targets.map(|target| std::thread::spawn(move || request_tcp(target).ok()));
        assert_eq!(attempts.map(|attempt| attempt.join().expect("a result")), [None, None]);
    });
}

fn drop_policies(iptables: &'static str) {
    with_firewalls(move |outside| async move {
        sh(&format!(
            "for chain in INPUT FORWARD OUTPUT; do {iptables} -P $chain DROP; done
            {iptables} -A FORWARD -p tcp --dport 25 -j REJECT
            {iptables} -A INPUT -p tcp --dport 6443 -j DROP"
        ));
        let list = || sh(&format!("{iptables} --wait -S"));
        let before = list();
        assert_eq!((blocking().len(), diagnose(&config().cluster_ranges, true), list()), (1, vec![], before.clone()));
        let cluster = Cluster::with_web(config(), &outside).await;
        let rules = list();
        expect![[r#"
            -P INPUT DROP
            -P FORWARD DROP
            -P OUTPUT DROP
            -A INPUT -i corten+ -m conntrack --ctstate DNAT -m comment --comment "corten: pods to services on the node" -j ACCEPT
            -A INPUT -p tcp -m tcp --dport 6443 -j DROP
            -A INPUT -i corten+ -m comment --comment "corten: pods to the node" -j ACCEPT
            -A FORWARD -p tcp -m tcp --dport 25 -j REJECT --reject-with icmp-port-unreachable
            -A FORWARD -i corten+ -m comment --comment "corten: from pods" -j ACCEPT
            -A FORWARD -o corten+ -m conntrack --ctstate RELATED,ESTABLISHED -m comment --comment "corten: replies to pods" -j ACCEPT
            -A FORWARD -o corten+ -m conntrack --ctstate DNAT -m comment --comment "corten: services to pods" -j ACCEPT
            -A OUTPUT -o corten+ -m comment --comment "corten: the node to pods" -j ACCEPT
        "#]].assert_eq(&rules);
        check_allowed(&cluster, &outside).await;
        check_closed(&cluster, &outside);
        outside.run(|| serve_tcp("mail", 25));
        cluster.pods[1].namespace.run(|| request_tcp((OUTSIDE, 25))).expect_err("the administrator's rule applies");

        sh(&format!("{iptables}-save | {iptables}-restore --wait; {iptables} --wait -D FORWARD 3"));
        until("the deleted rule is back, and none is doubled", || list() == rules).await;
        cluster.stop().await;
        purge().await.expect("purge");
        assert_eq!(list(), before);
    });
}

#[test]
fn iptables_nft_with_drop_policies() {
    drop_policies("iptables-nft");
}

#[test]
fn iptables_legacy_with_drop_policies() {
    drop_policies("iptables-legacy");
}

#[test]
fn catch_all_rules_added_later() {
    with_firewalls(|outside| async move {
        let cluster = Cluster::with_web(config(), &outside).await;
        for iptables in ["iptables-nft", "iptables-legacy --wait"] {
            sh(&format!(
                "{iptables} -N last; {iptables} -A last -p tcp --dport 22 -j RETURN; {iptables} -A last -j DROP"
            ));
            for rule in ["-j REJECT", "-j last", "! -i lo -p tcp -m state --state NEW -j DROP", "-s 10.0.0.0/8 -j DROP"]
            {
                println!("{iptables} {rule}");
                sh(&format!("{iptables} -I INPUT {rule}; {iptables} -I FORWARD {rule}"));
                check_allowed(&cluster, &outside).await;
                assert_eq!(sh(&format!("{iptables} -S")).matches("corten+").count(), 5);
            }
        }
    });
}

#[test]
fn deny_rules_for_ports_or_addresses_do_not_cut_pods_off_from_dns_and_the_api() {
    with_firewalls(|outside| async move {
        sh(
            "iptables-legacy -A INPUT -p tcp --dport 6443 ! -i lo -j DROP; iptables-nft -A INPUT -p udp -m multiport --dports 1:1023 -j REJECT",
        );
        let unrelated = "chain counting { type filter hook input priority 9; counter; }";
        let load = |rule: &str| {
            let chain =
                format!("chain incoming {{ type filter hook input priority 0; ct state established accept; {rule}; }}");
            sh(&format!(
                "nft 'add table inet host; delete table inet host; table inet host {{ {chain}; {unrelated}; }}'"
            ));
        };
        let list = || sh("iptables-legacy --wait -S; iptables-nft -S; nft --stateless list table inet host");
        load("tcp flags syn drop");
        let before = list();
        let cluster = Cluster::with_web(config(), &outside).await;
        assert_eq!(*cluster.network.problems().borrow(), []);
        for rule in [
            "ip saddr { 10.0.0.0/8, 172.16.0.0/12 } drop",
            "meta l4proto { tcp, udp } reject",
            "ct state vmap { new : drop, related : accept }",
            "tcp flags syn drop",
        ] {
            load(rule);
            until(rule, || list().matches("corten: ").count() == 3).await;
            let responses =
                cluster.pods[1].namespace.run(|| [request_tcp(API).is_ok(), request_tcp((NODE, 9000)).is_ok()]);
            assert_eq!(responses, [true, false], "{rule}: only Services are exempt");
        }
        outside.run(|| request_tcp((NODE, 6443))).expect_err("the port stays closed to others");
        cluster.stop().await;
        purge().await.expect("purge");
        assert_eq!(list(), before);
    });
}

const NATIVE: &str = "nft 'flush ruleset; table inet office {
    chain incoming { type filter hook input priority 0; policy drop;
        ct state vmap { established : accept, related : accept, invalid : drop }; iif lo accept; tcp dport 22 accept; }
    chain routed { type filter hook forward priority 10; iifname != { wg0, wg1 } log drop; }
    chain bans { type filter hook input priority -1; ip saddr 192.0.2.1 drop; ct state invalid drop; }
}'";

#[test]
fn native_tables_and_their_reload() {
    with_firewalls(|outside| async move {
        sh(NATIVE);
        let list = || sh("nft --stateless list table inet office");
        let before = list();
        let cluster = Cluster::with_web(config(), &outside).await;
        check_allowed(&cluster, &outside).await;
        sh(NATIVE);
        until("the service rules are back", || request_tcp(WEB).is_ok()).await;
        check_allowed(&cluster, &outside).await;
        check_closed(&cluster, &outside);
        expect![[r#"
            table inet office {
            	chain incoming {
            		type filter hook input priority filter; policy drop;
            		iifname "corten*" ct status dnat counter accept comment "corten: pods to services on the node"
            		ct state vmap { invalid : drop, established : accept, related : accept }
            		iif "lo" accept
            		tcp dport 22 accept
            		iifname "corten*" counter accept comment "corten: pods to the node"
            	}

            	chain routed {
            		type filter hook forward priority filter + 10; policy accept;
            		iifname "corten*" counter accept comment "corten: from pods"
            		oifname "corten*" ct state established,related counter accept comment "corten: replies to pods"
            		oifname "corten*" ct status dnat counter accept comment "corten: services to pods"
            		iifname != { "wg0", "wg1" } log drop
            	}

            	chain bans {
            		type filter hook input priority filter - 1; policy accept;
            		ip saddr 192.0.2.1 drop
            		ct state invalid drop
            	}
            }
        "#]]
        .assert_eq(&list());
        cluster.stop().await;
        purge().await.expect("purge");
        assert_eq!(list(), before);
    });
}

#[test]
fn the_opt_out_reports_commands_that_work() {
    with_firewalls(|outside| async move {
        sh(&format!("{NATIVE}; iptables -P FORWARD DROP; iptables-legacy -A INPUT -j REJECT"));
        let list = || sh("nft list table inet office; iptables -S; iptables-legacy -S");
        let before = list();
        let cluster = Cluster::with_web(Config { manage_firewall: false, ..config() }, &outside).await;
        let problems = cluster.network.problems().borrow().clone();
        assert_eq!((list(), &problems), (before, &blocking()));
        expect![[r#"
            [
                Problem {
                    reason: "FirewallBlocksPods",
                    message: "the firewall drops pod traffic in table inet office (incoming, routed), and --disable-firewall-rules is set",
                    remedy: "add these rules, also to the firewall's saved configuration: nft 'insert rule inet office incoming iifname \"corten*\" ct status dnat accept'; nft 'insert rule inet office incoming iifname \"corten*\" accept'; nft 'insert rule inet office routed iifname \"corten*\" accept'; nft 'insert rule inet office routed oifname \"corten*\" ct state established,related accept'; nft 'insert rule inet office routed oifname \"corten*\" ct status dnat accept'",
                },
                Problem {
                    reason: "FirewallBlocksPods",
                    message: "the firewall drops pod traffic in table ip filter (FORWARD), and --disable-firewall-rules is set",
                    remedy: "add these rules, also to the firewall's saved configuration: iptables -I FORWARD -i corten+ -j ACCEPT; iptables -I FORWARD -o corten+ -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT; iptables -I FORWARD -o corten+ -m conntrack --ctstate DNAT -j ACCEPT",
                },
                Problem {
                    reason: "FirewallBlocksPods",
                    message: "the firewall drops pod traffic in table filter of iptables-legacy (INPUT), and --disable-firewall-rules is set",
                    remedy: "add these rules, also to the firewall's saved configuration: iptables-legacy -I INPUT -i corten+ -m conntrack --ctstate DNAT -j ACCEPT; iptables-legacy -I INPUT -i corten+ -j ACCEPT",
                },
            ]
        "#]].assert_debug_eq(&problems);
        for problem in problems {
            sh(problem.remedy.split_once(": ").expect("commands").1);
        }
        check_allowed(&cluster, &outside).await;
        let configured = list();
        cluster.stop().await;
        purge().await.expect("purge");
        assert_eq!(list(), configured, "the administrator's rules stay");
    });
}

#[test]
fn ufw_enabled_later_and_reloaded() {
    with_firewalls(|outside| async move {
        let cluster = Cluster::with_web(config(), &outside).await;
        for command in ["ufw deny 6443; ufw --force enable", "ufw reload", "ufw default reject outgoing"] {
            sh(command);
            check_allowed(&cluster, &outside).await;
        }
        check_closed(&cluster, &outside);
        sh("ufw allow 9000/tcp");
        assert_eq!(first_word(outside.run(|| request_tcp((NODE, 9000)))), "node");
        cluster.stop().await;
        purge().await.expect("purge");
        assert!(!sh("iptables -S").contains("corten"));
        assert_eq!(blocking().len(), 1);
        sh(
            "ufw allow in on corten+; ufw allow out on corten+; ufw route allow in on corten+; ufw route allow out on corten+",
        );
        assert_eq!(blocking(), []);
    });
}

pub(crate) async fn start_firewalld(locks_table: &str) -> [Daemon; 2] {
    let bus = r#"<busconfig><listen>unix:path=/run/dbus/system_bus_socket</listen><policy context="default">
        <allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/></policy></busconfig>"#;
    std::fs::write("/run/bus.conf", bus).expect("write");
    sh(&format!("sed -i 's/^NftablesTableOwner=.*/NftablesTableOwner={locks_table}/' /etc/firewalld/firewalld.conf"));
    let bus = Daemon::start("dbus-daemon --config-file=/run/bus.conf");
    until("the bus listens", || std::path::Path::new("/run/dbus/system_bus_socket").exists()).await;
    let firewalld = Daemon::start("firewalld --nofork --nopid --log-target console");
    until("firewalld runs", || sh("firewall-cmd --state || true") == "running\n").await;
    [firewalld, bus]
}

fn firewalld(locks_table: &'static str) {
    with_firewalls(move |outside| async move {
        let _daemons = start_firewalld(locks_table).await;
        assert_eq!((blocking().len(), diagnose(&config().cluster_ranges, true)), (1, vec![]));

        // A cluster in another network namespace shares the bus, and even has a locked table of the same name.
        Machine::new().expect("namespaces").node.run(|| {
            let table = "add table inet firewalld { flags owner; chain c { type filter hook forward priority 0; policy drop; }; }";
            sh("mkfifo /run/commands");
            let _owner = Daemon::start("nft --interactive <>/run/commands");
            std::fs::write("/run/commands", format!("{table}\n")).expect("write");
            crate::common::block_on(async {
                until("the table exists", || !blocking().is_empty()).await;
                let other = Cluster::start().await;
                let message = other.network.problems().borrow()[0].message.clone();
                assert!(message.ends_with("the firewalld of this network namespace is not on the system bus"), "{message}");
            });
        });
        assert!(!sh("nft list ruleset").contains("corten"));

        let cluster = Cluster::with_web(config(), &outside).await;
        check_allowed(&cluster, &outside).await;
        sh("firewall-cmd --reload");
        check_allowed(&cluster, &outside).await;
        check_closed(&cluster, &outside);
        let is_locked = sh("nft list table inet firewalld").contains("flags owner"); // needs Linux 6.9
        println!("locked: {is_locked}");
        assert_eq!(sh("firewall-cmd --zone=trusted --list-interfaces").trim(), if is_locked { "corten+" } else { "" });
        cluster.stop().await;
        purge().await.expect("purge");
        assert!(!sh("nft list ruleset").contains("corten"));

        sh(blocking()[0].remedy.split_once(": ").expect("commands").1);
        purge().await.expect("purge");
        assert_eq!(blocking(), [], "the permanent configuration stays in force");
    });
}

#[test]
fn firewalld_with_an_open_table() {
    firewalld("no");
}

#[test]
fn firewalld_with_a_locked_table() {
    firewalld("yes");
}
