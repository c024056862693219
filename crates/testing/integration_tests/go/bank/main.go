// Command bank transfers money between accounts until it is killed, with every commit protocol of
// the Go client. With the argument "total" it prints the sum of the accounts instead.
//
// PD_ADDR is the list of PD endpoints.
package main

import (
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/tikv/client-go/v2/txnkv"
	"github.com/tikv/client-go/v2/txnkv/transaction"
)

const (
	accounts = 8
	tellers  = 4

	// The program ends by itself if its test is gone.
	lifetime = 2 * time.Minute
)

func main() {
	client, err := txnkv.NewClient(strings.Split(os.Getenv("PD_ADDR"), ","))
	if err != nil {
		log.Fatal(err)
	}

	if len(os.Args) > 1 && os.Args[1] == "total" {
		sum, err := total(client)
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("the total is %d.\n", sum)
		return
	}

	for range tellers {
		go func() {
			for {
				if err := transfer(client); err == nil {
					fmt.Println("committed")
				}
			}
		}()
	}
	time.Sleep(lifetime)
}

func key(account int) []byte {
	return fmt.Appendf(nil, "account/%d", account)
}

func balance(txn *transaction.KVTxn, account int) (int, error) {
	entry, err := txn.Get(context.Background(), key(account))
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(string(entry.Value))
}

func total(client *txnkv.Client) (int, error) {
	txn, err := client.Begin()
	if err != nil {
		return 0, err
	}

	sum := 0
	for account := range accounts {
		amount, err := balance(txn, account)
		if err != nil {
			return 0, err
		}
		sum += amount
	}
	return sum, nil
}

func transfer(client *txnkv.Client) error {
	txn, err := client.Begin()
	if err != nil {
		return err
	}
	txn.SetEnableAsyncCommit(rand.N(2) == 0)
	txn.SetEnable1PC(rand.N(2) == 0)

	payer := rand.N(accounts)
	payee := (payer + 1 + rand.N(accounts-1)) % accounts

	for account, amount := range map[int]int{payer: -1, payee: 1} {
		before, err := balance(txn, account)
		if err != nil {
			return err
		}
		if err := txn.Set(key(account), []byte(strconv.Itoa(before+amount))); err != nil {
			return err
		}
	}
	return txn.Commit(context.Background())
}
