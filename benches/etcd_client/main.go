// One round of `make bench` on etcd, through etcd's own client. As etcd advises, all callers share that client, which
// has one connection to each member.
//
//	etcd-client ENDPOINTS put|get CALLERS KEYS VALUE_BYTES BEGIN END
//
// BEGIN and END are the counted time, in microseconds since 1970. The output has the number of requests in that time,
// and then the latency of each, in microseconds. A failed request ends the program.
package main

import (
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func argument(place int) int64 {
	number, err := strconv.ParseInt(os.Args[place], 10, 64)
	check(err)
	return number
}

func call(client *clientv3.Client, keys int64, size int64) {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	key := "s:" + strconv.FormatInt(rand.Int64N(keys), 10)
	if os.Args[2] == "get" {
		found, err := client.Get(ctx, key)
		check(err)
		if len(found.Kvs) != 1 || int64(len(found.Kvs[0].Value)) != size {
			log.Fatal("the key has no value")
		}
		return
	}
	value := make([]byte, size)
	for at := range value {
		value[at] = 'a' + byte(rand.Uint32()&15)
	}
	_, err := client.Put(ctx, key, string(value))
	check(err)
}

func main() {
	client, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(os.Args[1], ",")})
	check(err)
	keys, size, begin, end := argument(4), argument(5), argument(6), argument(7)
	var callers sync.WaitGroup
	var results sync.Mutex
	var requests float64
	var latencies []byte
	for range argument(3) {
		callers.Go(func() {
			for sent := time.Now().UnixMicro(); sent < end; sent = time.Now().UnixMicro() {
				call(client, keys, size)
				answered := time.Now().UnixMicro()
				results.Lock()
				// A request counts as the fraction of its latency that lies in the counted time.
				requests += float64(max(0, min(answered, end)-max(sent, begin))) / float64(max(1, answered-sent))
				if begin <= answered && answered < end {
					latencies = fmt.Appendln(latencies, answered-sent)
				}
				results.Unlock()
			}
		})
	}
	callers.Wait()
	fmt.Printf("%f\n%s", requests, latencies)
}
