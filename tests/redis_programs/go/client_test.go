// go-redis, at the servers that SERVERS names.
package programs

import (
	"fmt"
	"os"
	"reflect"
	"sort"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
)

// inBothProtocols runs a test with a client of each server, in RESP2 and in RESP3.
func inBothProtocols(t *testing.T, test func(t *testing.T, at []*redis.Client)) {
	for _, protocol := range []int{2, 3} {
		t.Run(fmt.Sprint("RESP", protocol), func(t *testing.T) {
			var clients []*redis.Client
			for _, address := range strings.Split(os.Getenv("SERVERS"), ",") {
				client := redis.NewClient(&redis.Options{Addr: address, Protocol: protocol, DB: protocol})
				defer client.Close()
				clients = append(clients, client)
			}
			same(t, clients[0].FlushDB(t.Context()), "OK")
			test(t, clients)
		})
	}
}

func same[T any](t *testing.T, command interface{ Result() (T, error) }, want T) {
	t.Helper()
	if got, err := command.Result(); err != nil || !reflect.DeepEqual(got, want) {
		t.Fatalf("%v: want %v", command, want)
	}
}

func TestValuesAreReadAtOtherServers(t *testing.T) {
	inBothProtocols(t, func(t *testing.T, at []*redis.Client) {
		ctx := t.Context()
		same(t, at[0].Set(ctx, "text", "\xff\x00", time.Minute), "OK")
		same(t, at[0].HSet(ctx, "hash", "name", "Ada"), 1)
		same(t, at[0].SAdd(ctx, "set", "a"), 1)
		same(t, at[1].Get(ctx, "text"), "\xff\x00")
		same(t, at[1].SetNX(ctx, "text", "other", time.Minute), false)
		same(t, at[1].HGetAll(ctx, "hash"), map[string]string{"name": "Ada"})
		same(t, at[1].SMembers(ctx, "set"), []string{"a"})
		if err := at[1].Get(ctx, "absent").Err(); err != redis.Nil {
			t.Fatal(err)
		}
		var keys []string
		for scan := at[2].Scan(ctx, 0, "*", 10).Iterator(); scan.Next(ctx); {
			keys = append(keys, scan.Val())
		}
		sort.Strings(keys)
		if fmt.Sprint(keys) != "[hash set text]" {
			t.Fatal(keys)
		}
	})
}

func TestConcurrentTransactionsAllCount(t *testing.T) {
	inBothProtocols(t, func(t *testing.T, at []*redis.Client) {
		ctx := t.Context()
		var visitors sync.WaitGroup
		for n := range 60 {
			visitors.Go(func() {
				batch := at[n%len(at)].TxPipeline()
				batch.Incr(ctx, "visits")
				batch.Expire(ctx, "visits", time.Minute)
				if _, err := batch.Exec(ctx); err != nil {
					t.Error(err)
				}
			})
		}
		visitors.Wait()
		same(t, at[0].Get(ctx, "visits"), "60")
	})
}
