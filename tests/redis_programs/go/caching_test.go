// rueidis and valkey-go with their default options, which turn the client-side cache on.
package programs

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/rueidis"
	"github.com/valkey-io/valkey-go"
)

// followsWrites writes at the second server. `get` reads at the first, and says whether its cache has answered.
func followsWrites(t *testing.T, get func() (string, bool)) {
	writer := redis.NewClient(&redis.Options{Addr: strings.Split(os.Getenv("SERVERS"), ",")[1]})
	defer writer.Close()
	for _, price := range []string{"1", "2", "3"} {
		same(t, writer.Set(t.Context(), "price", price, 0), "OK")
		for until := time.Now().Add(10 * time.Second); ; time.Sleep(10 * time.Millisecond) {
			if value, isHit := get(); value == price && isHit {
				break
			} else if time.Now().After(until) {
				t.Fatalf("the cache has %q, and not %q", value, price)
			}
		}
	}
}

func TestRueidisCaches(t *testing.T) {
	client, err := rueidis.NewClient(rueidis.ClientOption{InitAddress: strings.Split(os.Getenv("SERVERS"), ",")[:1]})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	followsWrites(t, func() (string, bool) {
		reply := client.DoCache(t.Context(), client.B().Get().Key("price").Cache(), time.Hour)
		value, _ := reply.ToString()
		return value, reply.IsCacheHit()
	})
}

func TestValkeyGoCaches(t *testing.T) {
	client, err := valkey.NewClient(valkey.ClientOption{InitAddress: strings.Split(os.Getenv("SERVERS"), ",")[:1]})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	followsWrites(t, func() (string, bool) {
		reply := client.DoCache(t.Context(), client.B().Get().Key("price").Cache(), time.Hour)
		value, _ := reply.ToString()
		return value, reply.IsCacheHit()
	})
}
