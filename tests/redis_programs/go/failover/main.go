// go-redis in Sentinel mode, as a client of failover.py.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

func main() {
	options := &redis.FailoverOptions{
		MasterName:       "mymaster",
		SentinelAddrs:    strings.Split(os.Getenv("SERVERS"), ","),
		DialTimeout:      500 * time.Millisecond,
		ReadTimeout:      500 * time.Millisecond,
		DialerRetries:    1,
		MaxRetries:       -1,
		Password:         os.Getenv("TOKEN"),
		SentinelPassword: os.Getenv("TOKEN"),
	}
	if authority, err := os.ReadFile(os.Getenv("CA_FILE")); err == nil {
		options.TLSConfig = &tls.Config{RootCAs: x509.NewCertPool()}
		options.TLSConfig.RootCAs.AppendCertsFromPEM(authority)
	}
	client, ctx := redis.NewFailoverClient(options), context.Background()
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		for {
			if client.Incr(ctx, "go-redis").Err() == nil {
				if info := client.InfoMap(ctx, "server"); info.Err() == nil {
					fmt.Println(info.Item("Server", "tcp_port"))
					break
				}
			}
			time.Sleep(50 * time.Millisecond)
		}
	}
}
