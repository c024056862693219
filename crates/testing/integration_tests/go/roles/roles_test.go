// Package roles_test runs the Go client with the least roles, on a cluster that enforces them.
//
// PD_ADDR is the PD endpoint, and CERTS the directory of the certificates. "reader" may read the
// prefix a/, where dead writers have left locks, and "neighbour" may write the prefix b/.
package roles_test

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/tikv/client-go/v2/config"
	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/txnkv"
	"github.com/tikv/client-go/v2/txnkv/transaction"
)

// A client that retried a rejection would go on for 40 s.
const deadline = 20 * time.Second

func begin(t *testing.T, name string) (context.Context, *transaction.KVTxn) {
	t.Helper()

	certs := os.Getenv("CERTS")
	config.UpdateGlobal(func(settings *config.Config) {
		settings.Security.ClusterSSLCA = filepath.Join(certs, "ca.pem")
		settings.Security.ClusterSSLCert = filepath.Join(certs, name+".pem")
		settings.Security.ClusterSSLKey = filepath.Join(certs, name+"-key.pem")
	})

	client, err := txnkv.NewClient([]string{os.Getenv("PD_ADDR")})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })

	txn, err := client.Begin()
	if err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithTimeout(t.Context(), deadline)
	t.Cleanup(cancel)
	return ctx, txn
}

func assertDenied(t *testing.T, call func() error) {
	t.Helper()

	began := time.Now()
	err := call()
	if err == nil || !strings.Contains(err.Error(), "permission denied") {
		t.Fatalf("got %v, want a rejection", err)
	}
	t.Logf("rejected after %v", time.Since(began))
}

func TestReaderGetsPastDeadWriters(t *testing.T) {
	ctx, txn := begin(t, "reader")

	for death, isCommitted := range map[string]bool{
		"after-commit":     true,
		"before-commit":    false,
		"before-primary":   false,
		"async-complete":   true,
		"async-incomplete": false,
	} {
		_, err := txn.Get(ctx, []byte("a/go/"+death))
		if isCommitted && err != nil || !isCommitted && !tikverr.IsErrNotFound(err) {
			t.Errorf("%s: %v", death, err)
		}
	}
}

func TestReaderCannotWriteOrLeaveItsPrefix(t *testing.T) {
	ctx, txn := begin(t, "reader")

	assertDenied(t, func() error {
		_, err := txn.Get(ctx, []byte("b/1"))
		return err
	})
	assertDenied(t, func() error {
		_, err := txn.Iter([]byte("a/"), nil)
		return err
	})

	if err := txn.Set([]byte("a/1"), []byte("value")); err != nil {
		t.Fatal(err)
	}
	assertDenied(t, func() error { return txn.Commit(ctx) })
}

func TestWriterCommitsAndScansItsPrefix(t *testing.T) {
	ctx, writer := begin(t, "neighbour")
	if err := writer.Set([]byte("b/1"), []byte("value")); err != nil {
		t.Fatal(err)
	}
	if err := writer.Commit(ctx); err != nil {
		t.Fatal(err)
	}

	_, reader := begin(t, "neighbour")
	pairs, err := reader.IterReverse([]byte("b0"), []byte("b/"))
	if err != nil {
		t.Fatal(err)
	}
	if !pairs.Valid() || string(pairs.Key()) != "b/1" {
		t.Errorf("the scan has not found b/1")
	}
}
