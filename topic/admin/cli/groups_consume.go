package cli

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/client"
)

// A groupMember is a request that keeps a node in a consumer group.
type groupMember struct {
	client *client.Client
	addr   string // of the node
	group  string // the group's URL path
}

// A recordBatch holds the records that the node commits together, once the command has confirmed their ID.
type recordBatch struct {
	id      string
	records int
	output  bytes.Buffer // their lines

	hasLineBreak bool // within a value
}

// joinGroup makes a request that lasts as long as a membership, and prints its records.
func (f *flags) joinGroup(ctx context.Context, c *client.Client, group, action string, query url.Values) error {
	stream, cancel := context.WithCancel(ctx)
	defer cancel()

	m := groupMember{client: c, group: group}
	var response *http.Response
	err := c.AnyNode(ctx, 0, func(joining context.Context, addr string) (err error) {
		defer context.AfterFunc(joining, cancel)() // -timeout bounds only the join
		m.addr = addr
		response, err = c.Do(stream, addr, http.MethodPost, group+action, query, nil)
		return err
	})
	if err != nil {
		return err
	}
	defer response.Body.Close()

	// The response is read in the background, so that its end also ends the attempts to confirm a batch.
	batches := make(chan *recordBatch)
	var ending error
	go func() {
		defer close(batches)
		defer cancel()
		ending = readBatches(stream, response.Body, f.json(), batches)
	}()

	printer := f.io.printer(f.json())
	for batch := range batches {
		if batch.hasLineBreak { // only this goroutine may write to standard error
			printer.onLineBreak()
		}
		if err := f.printBatch(stream, m, batch); err != nil {
			return err
		}
	}
	return ending
}

// readBatches passes on the batches of a response, and returns the error that has ended the response.
// It passes on only whole batches, so that slow output cannot make the node's writes time out.
func readBatches(ctx context.Context, response io.Reader, asJSON bool, batches chan<- *recordBatch) error {
	records := api.NewRecordReader(response)
	var record api.RawRecord
	batch := new(recordBatch)
	printer := recordPrinter{json: asJSON, onLineBreak: func() { batch.hasLineBreak = true }}

	for {
		control, err := nextRecord(records, &record)
		switch {
		case err != nil:
			return fmt.Errorf("read the response: %w", err)
		case control == nil:
			_ = printer.show(&batch.output, &record) // a buffer does not fail
			batch.records++
			continue
		case control.Batch == "":
			return control.err()
		}

		batch.id = control.Batch
		size := batch.output.Len()
		select {
		case batches <- batch:
			batch = new(recordBatch)
			batch.output.Grow(size) // the next batch is usually as large
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// printBatch prints a batch, and confirms it once the output has taken all of it. stream ends with the membership.
func (f *flags) printBatch(stream context.Context, m groupMember, batch *recordBatch) error {
	if _, err := batch.output.WriteTo(f.io.records(f.json())); err != nil {
		return err
	}

	// If the membership has ended, the last line of its response has the outcome.
	if err := m.confirm(stream, batch.id); err != nil && stream.Err() == nil {
		return fmt.Errorf("the last %s may be delivered again: %w", api.Plural(batch.records, "record", "records"), err)
	}
	return nil
}

// confirm lets the node commit a batch. Repeating that is harmless, so it tries until the client's timeout.
func (m groupMember) confirm(ctx context.Context, id string) error {
	until := time.Now().Add(m.client.Timeout)
	for pause := time.Duration(0); ; pause = backoff.Next(pause, time.Millisecond, 250*time.Millisecond) {
		attempt, cancel := context.WithTimeout(ctx, m.client.Timeout)
		err := m.client.JSONFrom(attempt, m.addr, http.MethodPost, m.group+"/confirm", url.Values{"batch": {id}}, nil, nil)
		cancel()
		if err == nil || client.RemoteOutcome(err) == stele.OutcomeRefused || time.Now().After(until) {
			return err
		}

		m.client.Close() // a load balancer may pick another node for a new connection
		if clock.Sleep(ctx, pause, nil) != nil {
			return err
		}
	}
}
