package state_test

import (
	"context"
	"errors"
	"io"
	"log"
	"os"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/state"
)

// Every node can run this each time it starts, before it proposes a command.
func ExampleReplica_Load() {
	ctx := context.Background()
	node, err := stele.Open(ctx, stele.Config{Dir: "data"})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close(ctx)

	replica, err := state.Open(ctx, node, "stock", new(Stock), state.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer replica.Close(ctx)

	err = replica.Load(ctx, func() (io.WriterTo, error) {
		file, err := os.Open("old-snapshot.bin")
		if err != nil {
			return nil, err
		}
		defer file.Close()

		// A second machine proves that the file can be read, before every copy depends on it.
		scratch := new(Stock)
		if err := scratch.Restore(file); err != nil {
			return nil, err
		}
		return scratch.Snapshot()
	})
	if err != nil && !errors.Is(err, state.ErrLoaded) {
		log.Fatal(err)
	}
}
