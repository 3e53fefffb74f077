package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"

	"github.com/stelelog/stele/topic/state"
)

var errInsufficientFunds = errors.New("insufficient funds")

// A Transfer is a command. An empty From is a deposit.
type Transfer struct {
	From, To string
	Amount   int
}

// A Bank maps accounts to balances. It is a state.Machine whose result is the new balance
// of the receiver.
type Bank map[string]int

func (b Bank) Apply(e state.Entry) (int, error) {
	var t Transfer
	if err := json.Unmarshal(e.Command, &t); err != nil {
		return 0, err
	}

	if t.From != "" {
		if b[t.From] < t.Amount {
			return 0, errInsufficientFunds
		}
		b[t.From] -= t.Amount
	}
	b[t.To] += t.Amount
	return b[t.To], nil
}

func (b Bank) Snapshot() (io.WriterTo, error) {
	data, err := json.Marshal(b)
	return bytes.NewReader(data), err
}

func (b Bank) Restore(r io.Reader) error {
	clear(b)
	return json.NewDecoder(r).Decode(&b)
}
