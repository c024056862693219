// Package replicas_test reads from followers, and sends requests through other stores.
//
// PD_ADDR is the endpoint of one PD member of three servers. STATUS_ADDRS lists their status
// addresses, separated by commas.
package replicas_test

import (
	"bufio"
	"fmt"
	"net/http"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/oracle"
	"github.com/tikv/client-go/v2/tikv"
	"github.com/tikv/client-go/v2/tikvrpc"
	"github.com/tikv/client-go/v2/txnkv"
	"github.com/tikv/client-go/v2/txnkv/txnsnapshot"
)

const (
	followerReads = `tikv_raftstore_replica_read_total{type="follower"}`
	staleReads    = `tikv_raftstore_replica_read_total{type="stale"}`
	replicaReads  = `tikv_raftstore_replica_read_total`
	forwarded     = `tikv_grpc_proxy_msg_total{success="true"`
	timeout       = time.Minute
	rounds        = 20
	// Each round reads with a get, a batch get and a scan.
	reads = 3 * rounds
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func connect(t *testing.T) *txnkv.Client {
	t.Helper()
	client, err := txnkv.NewClient([]string{os.Getenv("PD_ADDR")})
	check(t, err)
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// metric returns the sum of the series that start with prefix, over all servers.
func metric(t *testing.T, prefix string) int {
	t.Helper()
	sum := 0
	for address := range strings.SplitSeq(os.Getenv("STATUS_ADDRS"), ",") {
		response, err := http.Get("http://" + address + "/metrics")
		check(t, err)
		lines := bufio.NewScanner(response.Body)
		for lines.Scan() {
			if line := lines.Text(); strings.HasPrefix(line, prefix) {
				count, err := strconv.Atoi(line[strings.LastIndexByte(line, ' ')+1:])
				check(t, err)
				sum += count
			}
		}
		check(t, lines.Err())
		check(t, response.Body.Close())
	}
	return sum
}

// put commits a value, and returns a later timestamp.
func put(t *testing.T, client *txnkv.Client, key, value string) uint64 {
	t.Helper()
	txn, err := client.Begin()
	check(t, err)
	check(t, txn.Set([]byte(key), []byte(value)))
	check(t, txn.Commit(t.Context()))
	ts, err := client.GetTimestamp(t.Context())
	check(t, err)
	return ts
}

// expect reads a key in three ways, each on a new snapshot, because a snapshot caches values.
func expect(t *testing.T, snapshot func() *txnsnapshot.KVSnapshot, key, value string) {
	t.Helper()
	one, err := snapshot().Get(t.Context(), []byte(key))
	check(t, err)
	batch, err := snapshot().BatchGet(t.Context(), [][]byte{[]byte(key), []byte(key + "-missing")})
	check(t, err)
	scan, err := snapshot().Iter([]byte(key), []byte(key+"\x00"))
	check(t, err)
	defer scan.Close()
	for _, found := range [][]byte{one.Value, batch[key].Value, scan.Value()} {
		if string(found) != value {
			t.Fatalf("%s is %q, not %q", key, found, value)
		}
	}
}

// readEachWrite reads each of several writes at once, from the given kind of replica.
func readEachWrite(t *testing.T, kind kv.ReplicaReadType) {
	t.Helper()
	client := connect(t)
	for round := range rounds {
		value := fmt.Sprint(kind, round)
		ts := put(t, client, "fresh", value)
		expect(t, func() *txnsnapshot.KVSnapshot {
			snapshot := client.GetSnapshot(ts)
			snapshot.SetReplicaRead(kind)
			return snapshot
		}, "fresh", value)
	}
}

func TestFollowersServeTheLatestWrite(t *testing.T) {
	before := metric(t, followerReads)
	readEachWrite(t, kv.ReplicaReadFollower)
	// The client asks the leader when it retries, as after a leader transfer.
	if served := metric(t, followerReads) - before; served < reads/2 {
		t.Errorf("followers served %d of %d reads", served, reads)
	}
}

func TestMixedReadsUseLeadersAndFollowers(t *testing.T) {
	before := metric(t, replicaReads)
	readEachWrite(t, kv.ReplicaReadMixed)
	if served := metric(t, replicaReads) - before; served == 0 || served == reads {
		t.Errorf("followers served %d of %d reads", served, reads)
	}
}

func TestPreferLeaderReadsTheLatestWrite(t *testing.T) {
	readEachWrite(t, kv.ReplicaReadPreferLeader)
}

func TestStaleReadsSeeThePast(t *testing.T) {
	client := connect(t)
	ts := put(t, client, "past", "first")
	put(t, client, "past", "second")
	ticks, deadline := time.Tick(100*time.Millisecond), time.After(timeout)
	for client.GetMinSafeTS(oracle.GlobalTxnScope) < ts {
		select {
		case <-ticks:
		case <-deadline:
			t.Fatalf("the safe timestamp is %d, below %d", client.GetMinSafeTS(oracle.GlobalTxnScope), ts)
		}
	}
	before := metric(t, staleReads)
	for range rounds {
		expect(t, func() *txnsnapshot.KVSnapshot {
			snapshot := client.GetSnapshot(ts)
			snapshot.SetIsStalenessReadOnly(true)
			return snapshot
		}, "past", "first")
	}
	if served := metric(t, staleReads) - before; served < reads/2 {
		t.Errorf("%d of %d reads were served at the safe timestamp", served, reads)
	}
}

func TestEveryStoreForwardsToEveryOther(t *testing.T) {
	client := connect(t)
	key := []byte("forwarded")
	ts := put(t, client, string(key), "value")
	backoff := tikv.NewBackoffer(t.Context(), int(timeout.Milliseconds()))
	location, err := client.GetRegionCache().LocateKey(backoff, key)
	check(t, err)
	leader, err := client.GetRegionCache().GetTiKVRPCContext(backoff, location.Region, kv.ReplicaReadLeader, 0)
	check(t, err)
	before := metric(t, forwarded)
	for _, peer := range leader.Meta.Peers {
		receiver, err := client.GetPDClient().GetStore(t.Context(), peer.StoreId)
		check(t, err)
		for _, other := range leader.Meta.Peers {
			proxy, err := client.GetPDClient().GetStore(t.Context(), other.StoreId)
			check(t, err)
			// A replica read succeeds wherever the leader is, but only on the store of its peer.
			get := &kvrpcpb.GetRequest{Key: key, Version: ts}
			request := tikvrpc.NewRequest(tikvrpc.CmdGet, get, kvrpcpb.Context{ReplicaRead: true})
			check(t, tikvrpc.SetContext(request, leader.Meta, peer))
			request.ForwardedHost = receiver.Address
			response, err := client.GetTiKVClient().SendRequest(t.Context(), proxy.Address, request, timeout)
			check(t, err)
			if found := response.Resp.(*kvrpcpb.GetResponse); string(found.Value) != "value" {
				t.Errorf("store %d through store %d: %v", receiver.Id, proxy.Id, found)
			}
		}
	}
	if streams := metric(t, forwarded) - before; streams != 6 {
		t.Errorf("%d streams were forwarded, not 6", streams)
	}
}
