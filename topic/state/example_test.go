package state_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"strconv"
	"strings"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/state"
)

// A Stock is a state machine that counts the items in a warehouse.
type Stock struct{ Items int }

// Apply adds the number in a command, and rejects one that would leave too few items.
func (s *Stock) Apply(e state.Entry) (int, error) {
	n, err := strconv.Atoi(string(e.Command))
	if err != nil {
		return 0, err
	}
	if s.Items+n < 0 {
		return 0, fmt.Errorf("only %d left", s.Items)
	}
	s.Items += n
	return s.Items, nil
}

func (s *Stock) Snapshot() (io.WriterTo, error) { return strings.NewReader(strconv.Itoa(s.Items)), nil }

func (s *Stock) Restore(r io.Reader) error {
	_, err := fmt.Fscan(r, &s.Items)
	return err
}

// Every node that opens the machine has a copy of the stock, and can change it.
func Example() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "stele")
	check(err)
	defer os.RemoveAll(dir)
	node, err := stele.Open(ctx, stele.Config{Dir: dir})
	check(err)
	defer node.Close(ctx)

	stock := new(Stock)
	replica, err := state.Open(ctx, node, "stock", stock, state.Config{})
	check(err)
	defer replica.Close(ctx)
	for _, command := range []string{"5", "-3", "-3"} {
		items, err := replica.Propose(ctx, []byte(command))
		if rejected, ok := errors.AsType[*state.RejectedError](err); ok {
			fmt.Println("rejected:", rejected.Err)
			continue
		}
		check(err)
		fmt.Println("now", items)
	}
	check(replica.Read(ctx, func() { fmt.Println(stock.Items, "in stock") }))
	// Output:
	// now 5
	// now 2
	// rejected: only 2 left
	// 2 in stock
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
