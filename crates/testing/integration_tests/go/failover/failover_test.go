// Package failover_test runs a workload on three servers while they are restarted, killed, paused
// or partitioned.
//
// PD_ADDR is the endpoint of one PD member. The harness at OPERATOR_ADDR performs the actions in
// ORDERS, a comma-separated list, when the test requests them.
package failover_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/rawkv"
	"github.com/tikv/client-go/v2/txnkv"
)

// Rounds of work after each action: the first may have begun before it.
const rounds = 3

func check(t *testing.T, what string, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("%s: %v", what, err)
	}
}

func order(what string) error {
	operator, err := net.Dial("tcp", os.Getenv("OPERATOR_ADDR"))
	if err != nil {
		return err
	}
	defer operator.Close()
	if _, err := fmt.Fprintln(operator, what); err != nil {
		return err
	}
	_, err = bufio.NewReader(operator).ReadString('\n')
	return err
}

// counter is kept in a raw key, and in two keys of transactions in different regions.
type counter struct {
	raw    *rawkv.Client
	client *txnkv.Client
	value  int
}

// raise checks that all keys have the last value written, and writes the next number.
func (c *counter) raise(ctx context.Context) error {
	last, next := strconv.Itoa(c.value), []byte(strconv.Itoa(c.value+1))
	txn, err := c.client.Begin()
	if err != nil {
		return err
	}
	for _, key := range []string{"a", "z"} {
		if c.value > 0 {
			if found, err := txn.Get(ctx, []byte(key)); err != nil || string(found.Value) != last {
				return errors.Join(err, fmt.Errorf("%s is %q, not %s", key, found.Value, last))
			}
		}
		if err := txn.Set([]byte(key), next); err != nil {
			return err
		}
	}
	if found, err := c.raw.Get(ctx, []byte("plain")); err != nil || (c.value > 0 && string(found) != last) {
		return errors.Join(err, fmt.Errorf("the raw key is %q, not %s", found, last))
	}
	c.value++
	return errors.Join(txn.Commit(ctx), c.raw.Put(ctx, []byte("plain"), next))
}

func TestNothingFailsAndALongTransactionCommits(t *testing.T) {
	ctx, endpoints := t.Context(), []string{os.Getenv("PD_ADDR")}
	raw, err := rawkv.NewClientWithOpts(ctx, endpoints)
	check(t, "connect", err)
	defer raw.Close()
	client, err := txnkv.NewClient(endpoints)
	check(t, "connect", err)
	defer client.Close()

	long, err := client.Begin()
	check(t, "begin", err)
	long.SetPessimistic(true)
	check(t, "lock", long.LockKeys(ctx, kv.NewLockCtx(long.StartTS(), kv.LockNoWait, time.Now()), []byte("long")))
	check(t, "set", long.Set([]byte("long"), []byte("kept")))

	work := counter{raw: raw, client: client}
	for what := range strings.SplitSeq(os.Getenv("ORDERS"), ",") {
		done := make(chan error, 1)
		go func() { done <- order(what) }()
		var longest time.Duration
		for left := rounds; left > 0; left -= len(done) {
			began := time.Now()
			check(t, what, work.raise(ctx))
			longest = max(longest, time.Since(began))
		}
		check(t, what, <-done)
		t.Logf("%s: the longest round took %v", what, longest)
	}

	check(t, "commit", long.Commit(ctx))
	reader, err := client.Begin()
	check(t, "begin", err)
	if found, err := reader.Get(ctx, []byte("long")); err != nil || string(found.Value) != "kept" {
		t.Errorf("the long transaction left %q: %v", found.Value, err)
	}
}
