// Gives the history of a run of `quorate verify --strong --queues` to Porcupine, and prints its verdict for each key, bank
// and queue: Ok, Illegal, or Unknown if its time ran out. The rule must not have changed during the run.
//
// crates/check/src/history/strong.rs documents the lines. The models here share no code with that crate.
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

type request struct {
	ID, After           int64
	Session             int
	Key, Action, Result string
	Fields              []int
	Value               *int64
	Condition           *condition
	LastsUntil          *int64 `json:"lasts_until"`
	Invoked, Completed  int64
	Refused             bool
	Shown               [][]int64
}

type line struct {
	Line string
	request
	// The lines of banks and queues have their request in a field.
	Request  *request
	Reads    map[string][]int64
	Writes   []string
	Step     string
	Elements []int64
	Windows  []struct{ Until *int64 }
}

var models = map[string]porcupine.Model{"strong": keyModel, "transaction": bankModel, "queue": queueModel}

// Reads the requests on each key that may have taken effect.
func read(file io.Reader) map[string][]porcupine.Operation {
	keys := map[string][]porcupine.Operation{}
	for decoder := json.NewDecoder(file); decoder.More(); {
		var raw json.RawMessage
		var kind struct{ Line string }
		check(decoder.Decode(&raw))
		check(json.Unmarshal(raw, &kind))
		if _, isModelled := models[kind.Line]; !isModelled && kind.Line != "rule" {
			continue
		}
		next := new(line)
		check(json.Unmarshal(raw, next))
		if next.Line == "rule" && (len(next.Windows) != 1 || next.Windows[0].Until != nil) {
			log.Fatal("the rule changed during the run: use --strong steady or --strong never")
		}
		if next.Request != nil {
			next.request = *next.Request
		}
		if next.Line == "rule" || next.Result == "fail" || next.Key == poppedQueue {
			continue
		}
		switch {
		case next.Result == "ok" && next.Step == "deliver":
			for _, element := range next.Elements {
				deliveries[element] = next
			}
		case next.Result == "info" && next.Line == "queue":
			// The model keeps such a request in mind from its start.
			next.Completed = next.Invoked
		case next.Result == "info":
			// Such a write never returns, so it may also come after all others, where it has no effect.
			next.Completed = math.MaxInt64
		}
		keys[next.Key] = append(keys[next.Key], porcupine.Operation{Input: next, Call: next.Invoked, Return: next.Completed})
	}
	return keys
}

// The ids of the writes that an answer shows or rests on.
func (l *line) witnessed() []int64 {
	ids := slices.Concat(append(slices.Collect(maps.Values(l.Reads)), l.Shown...)...)
	if l.Condition != nil && !l.Refused {
		ids = append(ids, l.Condition.Value)
	}
	return ids
}

// For each field, its highest shown value less its answered increments.
func unexplainedIncrements(history []porcupine.Operation) map[int]int64 {
	highest, answered := map[int]int64{}, map[int]int64{}
	for _, operation := range history {
		request := operation.Input.(*line)
		for place, field := range request.Fields {
			if request.Result == "ok" && request.Action == "increment" {
				answered[field]++
			}
			if place < len(request.Shown) && len(request.Shown[place]) > 0 {
				highest[field] = max(highest[field], request.Shown[place][0])
			}
		}
	}
	for field, count := range answered {
		highest[field] -= count
	}
	return highest
}

// Each write without an answer multiplies the search. This guesses the outcome of those that store their id: such a write
// has taken effect before the first answer that shows it, or else never. Of such increments it keeps the earliest ones that
// the sums need. An order of the guess is one of the history too.
func guess(history []porcupine.Operation) (guessed []porcupine.Operation) {
	shownBy, unexplained := map[int64]int64{}, unexplainedIncrements(history)
	for _, operation := range history {
		request := operation.Input.(*line)
		for _, id := range request.witnessed() {
			if first, isKnown := shownBy[id]; request.Result == "ok" && (!isKnown || operation.Return < first) {
				shownBy[id] = operation.Return
			}
		}
	}
	for _, operation := range history {
		request := operation.Input.(*line)
		if request.Result == "info" && request.Action == "increment" {
			if unexplained[request.Fields[0]]--; unexplained[request.Fields[0]] < 0 {
				continue
			}
		} else if request.Result == "info" && (request.Line == "transaction" || orZero(request.Value) == request.ID) {
			end, isShown := shownBy[request.ID]
			if !isShown {
				continue
			}
			operation.Return = max(end, operation.Call)
		}
		guessed = append(guessed, operation)
	}
	return guessed
}

func check(err error) {
	if err != nil {
		log.Fatalf("cannot read a history of quorate verify: %v", err)
	}
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: porcupine HISTORY")
	}
	file, err := os.Open(os.Args[1])
	check(err)
	keys := read(file)
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		model := models[keys[key][0].Input.(*line).Line]
		verdict := porcupine.CheckOperationsTimeout(model, guess(keys[key]), timePerKey)
		if verdict != porcupine.Ok {
			verdict = porcupine.CheckOperationsTimeout(model, keys[key], timePerKey)
		}
		fmt.Println(verdict, key)
	}
}
