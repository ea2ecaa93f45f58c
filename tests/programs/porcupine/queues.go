package main

import (
	"reflect"
	"slices"

	"github.com/anishathalye/porcupine"
)

// This queue has no model, since a popped element may return to it when a node fails.
const poppedQueue = "redis/0/queue-popped"

// The most elements that a worker takes at once.
const mostTaken = 2

// A queue that delivers its elements in order, and holds each until it is acknowledged. No list is changed in place.
//
// A request without an answer takes effect only when a later answer needs that, which keeps the search small.
type queue struct {
	waiting, held []int64
	// The elements of pushes and of acknowledgements without an answer.
	mayBePushed, mayBeAcknowledged []int64
	// How many more elements the deliveries without an answer may have taken.
	mayBeTaken int
}

var queueModel = porcupine.Model{Init: func() any { return queue{} }, Step: stepOnQueue, Equal: reflect.DeepEqual}

// The answered request that has delivered each element.
var deliveries = map[int64]*line{}

func isDeliveredBefore(element, other int64) bool {
	first, second := deliveries[element], deliveries[other]
	if first == nil || second == nil {
		return false
	}
	return first.Completed < second.Invoked ||
		first == second && slices.Index(first.Elements, element) < slices.Index(first.Elements, other)
}

// Removes an element, and returns whether the list had it.
func remove(list *[]int64, element int64) bool {
	place := slices.Index(*list, element)
	if place >= 0 {
		*list = slices.Concat((*list)[:place], (*list)[place+1:])
	}
	return place >= 0
}

// Has deliveries without an answer take so many elements. Returns whether there were enough of those.
func (q *queue) skip(count int) bool {
	q.held = sorted(q.held, q.waiting[:count])
	q.waiting = q.waiting[count:]
	q.mayBeTaken -= count
	return q.mayBeTaken >= 0
}

// Returns whether the element can be the next one that is delivered.
func (q *queue) deliver(element int64) bool {
	place := slices.Index(q.waiting, element)
	isNext := remove(&q.mayBePushed, element) || place >= 0 && q.skip(place) && remove(&q.waiting, element)
	q.held = sorted(q.held, []int64{element})
	return isNext
}

// Returns whether the element can have been delivered, and not acknowledged.
func (q *queue) holds(element int64) bool {
	if slices.Contains(q.held, element) {
		return true
	}
	q.mayBeTaken--
	return q.deliver(element) && q.mayBeTaken >= 0
}

func all(elements []int64, fits func(int64) bool) bool {
	return !slices.ContainsFunc(elements, func(element int64) bool { return !fits(element) })
}

func (q *queue) answers(request *line) bool {
	elements := request.Elements
	switch request.Step {
	case "push":
		// A wrong order of concurrent pushes would show only at their deliveries, and a long queue has many such orders.
		isInOrder := all(q.waiting, func(earlier int64) bool {
			return all(elements, func(later int64) bool { return !isDeliveredBefore(later, earlier) })
		})
		q.waiting = slices.Concat(q.waiting, elements)
		return isInOrder
	case "deliver":
		return all(elements, q.deliver) && (len(elements) > 0 || q.skip(len(q.waiting)))
	case "claim":
		return all(elements, q.holds)
	case "acknowledge":
		wasHeld := remove(&q.held, elements[0])
		if request.Refused {
			return !wasHeld || slices.Contains(q.mayBeAcknowledged, elements[0])
		}
		return wasHeld
	default:
		kept := sorted(q.waiting, q.held)
		return all(kept, func(it int64) bool { return slices.Contains(elements, it) || slices.Contains(q.mayBeAcknowledged, it) }) &&
			all(elements, func(it int64) bool { return remove(&kept, it) || remove(&q.mayBePushed, it) })
	}
}

func stepOnQueue(before, input, _ any) (bool, any) {
	q, request := before.(queue), input.(*line)
	switch {
	case request.Result == "ok":
		fits := q.answers(request)
		return fits, q
	case request.Step == "push":
		q.mayBePushed = sorted(q.mayBePushed, request.Elements)
	case request.Step == "acknowledge":
		q.mayBeAcknowledged = sorted(q.mayBeAcknowledged, request.Elements)
	case request.Step == "deliver":
		q.mayBeTaken += mostTaken
	}
	return true, q
}
