package main

import (
	"maps"
	"slices"

	"github.com/anishathalye/porcupine"
)

// The sorted entries of each account.
type bank map[string][]int64

var bankModel = porcupine.Model{
	Init:  func() any { return bank{} },
	Step:  stepOnBank,
	Equal: func(a, b any) bool { return maps.EqualFunc(a.(bank), b.(bank), slices.Equal) },
}

func sorted(lists ...[]int64) []int64 {
	return slices.Sorted(slices.Values(slices.Concat(lists...)))
}

// A transaction reads its accounts, and then adds an entry to each one that it writes.
func stepOnBank(before, input, _ any) (bool, any) {
	accounts, transaction := before.(bank), input.(*line)
	if transaction.Refused {
		return true, accounts
	}
	for account, entries := range transaction.Reads {
		if !slices.Equal(sorted(entries), accounts[account]) {
			return false, accounts
		}
	}
	accounts = maps.Clone(accounts)
	for _, account := range transaction.Writes {
		accounts[account] = sorted(accounts[account], []int64{transaction.ID})
	}
	return true, accounts
}
