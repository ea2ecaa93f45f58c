// Gives the history of a run of `quorate verify --strong` to Porcupine, and prints its verdict for each key: Ok,
// Illegal, or Unknown if its time ran out. The rule must not have changed during the run.
//
// crates/check/src/history/strong.rs documents the lines. The model here shares no code with that crate.
package main

import (
	"encoding/json"
	"fmt"
	"io"
	"log"
	"maps"
	"math"
	"os"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

const timePerKey = time.Minute

type line struct {
	Line, Key, Action, Result string
	Fields                    []int
	Value                     *int64
	Condition                 *condition
	LastsUntil                *int64 `json:"lasts_until"`
	Invoked, Completed        int64
	Refused                   bool
	Shown                     [][]int64
	Windows                   []struct{ Until *int64 }
}

type condition struct {
	Kind  string
	Value int64
}

// The state of a key. An absent field is 0, since ids and sums begin at 1.
type state struct {
	fields     [5]int64
	expires    bool
	lastsUntil int64
}

// Whether a write may get this answer while its field holds the value.
func (c *condition) allows(held int64, refused bool) bool {
	switch {
	case c == nil:
		return true
	case c.Kind == "absent":
		return (held == 0) != refused
	case c.Kind == "present":
		return (held != 0) != refused
	case c.Kind == "covers" && held == 0:
		return true
	default:
		return (held == c.Value) != refused
	}
}

// Runs a request on one server. Returns whether that gives the recorded answer, and the next state.
func apply(key state, request *line) (bool, state) {
	if !request.Condition.allows(key.fields[request.Fields[0]], request.Refused) {
		return false, key
	}
	for place, field := range request.Fields {
		if request.Action == "increment" {
			key.fields[field]++
		}
		if place < len(request.Shown) {
			held := []int64{key.fields[field]}
			if held[0] == 0 {
				held = nil
			}
			if !slices.Equal(request.Shown[place], held) {
				return false, key
			}
		}
		if request.Action == "write" && !request.Refused {
			key.fields[field] = orZero(request.Value)
			key.expires = request.LastsUntil != nil
			key.lastsUntil = orZero(request.LastsUntil)
		}
	}
	return true, key
}

func orZero(number *int64) int64 {
	if number == nil {
		return 0
	}
	return *number
}

func step(before, input, _ any) (bool, any) {
	key, request := before.(state), input.(*line)
	if fits, after := apply(key, request); fits {
		return true, after
	}
	if key.expires && key.lastsUntil <= request.Completed {
		if fits, after := apply(state{}, request); fits {
			return true, after
		}
	}
	// A write without an answer may have been refused.
	return request.Result == "info", key
}

// Reads the requests on each key that may have taken effect.
func read(file io.Reader) map[string][]porcupine.Operation {
	keys := map[string][]porcupine.Operation{}
	for decoder := json.NewDecoder(file); decoder.More(); {
		request := new(line)
		if err := decoder.Decode(request); err != nil {
			log.Fatalf("the file is not a history of quorate verify --strong: %v", err)
		}
		if request.Line == "rule" && (len(request.Windows) != 1 || request.Windows[0].Until != nil) {
			log.Fatal("the rule changed during the run: use --strong steady or --strong never")
		}
		if request.Line != "strong" || request.Result == "fail" {
			continue
		}
		// Such a write never returns, so it may also come after all others, where it has no effect.
		if request.Result == "info" {
			request.Completed = math.MaxInt64
		}
		operation := porcupine.Operation{Input: request, Call: request.Invoked, Return: request.Completed}
		keys[request.Key] = append(keys[request.Key], operation)
	}
	return keys
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: porcupine HISTORY")
	}
	file, err := os.Open(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	keys := read(file)
	model := porcupine.Model{Init: func() any { return state{} }, Step: step}
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		fmt.Println(porcupine.CheckOperationsTimeout(model, keys[key], timePerKey), key)
	}
}
