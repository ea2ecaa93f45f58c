package main

import (
	"slices"

	"github.com/anishathalye/porcupine"
)

// A single key, or a group of strings that counts as the fields of one key.
var keyModel = porcupine.Model{Init: func() any { return state{} }, Step: stepOnKey}

type condition struct {
	Kind  string
	Value int64
}

// The state of a key. An absent field is 0, since ids and sums begin at 1.
type state struct {
	fields     [5]int64
	expires    bool
	lastsUntil int64
	// The latest answered request of each session. The final readers have higher numbers, and send no pipelines.
	latest [64]int64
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

func stepOnKey(before, input, _ any) (bool, any) {
	key, request := before.(state), input.(*line)
	if request.After != 0 && key.latest[request.Session] != request.After {
		return false, key
	}
	if request.Result == "ok" && request.Session < len(key.latest) {
		key.latest[request.Session] = request.ID
	}
	if fits, after := apply(key, request); fits {
		return true, after
	}
	if key.expires && key.lastsUntil <= request.Completed {
		if fits, after := apply(state{latest: key.latest}, request); fits {
			return true, after
		}
	}
	// A write without an answer may have been refused.
	return request.Result == "info", key
}
