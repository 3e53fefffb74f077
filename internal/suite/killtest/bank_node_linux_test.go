//go:build integration

package killtest

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/bank"
	"github.com/stelelog/stele/topic/kv"
)

// bankPartitions gives each topic a partition for every member of the group.
const bankPartitions = 3

// deliveriesFile has a line for each handler that has committed. All nodes append to it, before they acknowledge.
const deliveriesFile = "deliveries"

// What has become of a delivery after its commit.
const (
	deliveryPassed = "passed"
	deliveryKilled = "killed"
)

// A BankNode is the Node of TestBankUnderKills.
type BankNode struct {
	spec
	node       *stele.Node
	bank       *bank.Bank
	deliveries *os.File
	fatalTopic atomic.Pointer[string] // the next commit for a record of it kills the process
}

// Open starts the node and its handlers.
func (n *BankNode) Open(flaw bank.Flaw, _ *bool) (err error) {
	ctx := context.Background()
	n.node = n.openMember()

	for _, topic := range []string{bank.Events, bank.Jobs, bank.Timers} {
		persist(func() (stele.Topic, error) {
			return n.node.EnsureTopic(ctx, topic, stele.TopicConfig{Partitions: bankPartitions})
		})
	}
	n.bank = persist(func() (*bank.Bank, error) { return bank.Open(ctx, n.node, flaw) })

	n.deliveries, err = os.OpenFile(filepath.Join(n.Dir, deliveriesFile), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	must(err)
	for _, run := range []func(context.Context, bank.Hook) error{n.bank.Work, n.bank.Work, n.bank.Consume} {
		go persist(func() (bool, error) { return false, run(ctx, n.committed) })
	}
	return nil
}

// committed runs between a handler's commit and its acknowledgement.
func (n *BankNode) committed(d bank.Delivery) error {
	fate := deliveryPassed
	if topic := n.fatalTopic.Load(); topic != nil && *topic == d.Topic && !d.Repeated {
		fate = deliveryKilled
	}

	_, err := fmt.Fprintln(n.deliveries, fate, d.Topic, d.ID, d.Repeated)
	must(err)

	if fate == deliveryKilled {
		must(syscall.Kill(os.Getpid(), syscall.SIGKILL))
		select {} // the signal may take a moment
	}
	return nil
}

// DieAfterCommit makes the next handler that commits for a topic kill the process. It never returns.
func (n *BankNode) DieAfterCommit(topic string, _ *bool) error {
	n.fatalTopic.Store(&topic)
	select {}
}

// A TransferCall is a transfer with its time limit.
type TransferCall struct {
	bank.Transfer
	Within time.Duration
}

// A TransferResult is what a node knows about a transfer.
type TransferResult struct {
	Outcome  bank.Outcome
	Revision kv.Revision
}

// Transfer commits a transfer.
func (n *BankNode) Transfer(call TransferCall, result *TransferResult) error {
	ctx, cancel := context.WithTimeout(context.Background(), call.Within)
	defer cancel()

	revision, err := n.bank.Transfer(ctx, call.Transfer)
	switch {
	case err == nil:
		*result = TransferResult{bank.Acknowledged, revision}
	case errors.Is(err, stele.ErrOutcomeUnknown):
		result.Outcome = bank.Unknown
	case errors.Is(err, stele.ErrRetry):
		result.Outcome = bank.Failed
	default:
		log.Fatalf("transfer %s: unexpected error: %v", call.ID, err)
	}
	return nil
}

// InSync fails unless the node has a complete replica of each of the bank's partitions.
func (n *BankNode) InSync(_ bool, _ *bool) error {
	return checkInSync(n.node, map[string]int{bank.Events: bankPartitions, bank.Jobs: bankPartitions, bank.Timers: bankPartitions, bank.StoreTopic: 2})
}

// Read returns the books, once the bank is idle.
func (n *BankNode) Read(_ bool, books *bank.Books) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	read, err := n.bank.Read(ctx)
	if err == nil {
		*books = *read
	}
	return err
}
