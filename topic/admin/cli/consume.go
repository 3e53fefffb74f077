package cli

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/url"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/client"
)

const consumeAbout = `
Consume prints the value of each record on its own line. It stops after the last record that
was acknowledged before the command started. With -follow, it keeps waiting for new records.

Without -partition, it reads all partitions: one after another, or concurrently with
-follow. If a node fails, the command continues from the same offset on the next node. If a
partition cannot be read, the command names that partition, reads the others, and exits with
status 1.
`

// consuming is a run of consume.
type consuming struct {
	client *client.Client
	topic  string
	from   string
	follow bool
	json   bool
	errs   io.Writer
	name   string             // of the program
	cancel context.CancelFunc // when enough was printed

	mu   sync.Mutex // of what follows: partitions are read side by side
	out  *bufio.Writer
	left int64 // records to print
	err  error // of out
}

func runConsume(ctx context.Context, args []string, io console) error {
	f := newFlags("consume", consumeAbout, io)
	c := consuming{out: bufio.NewWriterSize(io.out, 64<<10), errs: io.err, name: io.name}
	f.StringVar(&c.topic, "topic", "", "`name` of the topic")
	partition := f.Int64("partition", -1, "`number` of the partition; -1 reads all partitions")
	f.StringVar(&c.from, "from", "start",
		"where to begin in each partition: start, end, an `offset`, -N for the last N, an RFC 3339 time, or a time such as '1h ago'")
	f.BoolVar(&c.follow, "follow", false, "keep waiting for new records after the last one")
	n := f.Int64("n", 0, "maximum number of records to print; 0 prints all")
	f.BoolVar(&c.json, "json", false, "print JSON objects with partition, offset, timestamp, key and value")

	return f.ask(args, func() string {
		switch _, err := api.ParseOrigin(c.from); {
		case c.topic == "":
			return "-topic is missing"
		case *partition < -1 || *partition > math.MaxUint32:
			return fmt.Sprintf("-partition %d: want a number from 0, or -1 for all", *partition)
		case *n < 0:
			return fmt.Sprintf("-n %d: want a number from 0", *n)
		case err != nil:
			return "-" + err.Error()
		}
		return ""
	}, func(remote *client.Client) error {
		c.client = remote
		c.left = cmp.Or(*n, math.MaxInt64)
		partitions, err := c.partitions(ctx, *partition)
		if err != nil {
			return err
		}
		return c.run(ctx, partitions)
	})
}

// partitions are those to read.
func (c *consuming) partitions(ctx context.Context, only int64) ([]uint32, error) {
	if only >= 0 {
		return []uint32{uint32(only)}, nil
	}
	var t api.TopicAnswer
	if err := c.client.CallJSON(ctx, http.MethodGet, client.TopicPath(c.topic, ""), nil, nil, &t); err != nil {
		return nil, err
	}
	all := make([]uint32, t.Partitions)
	for i := range all {
		all[i] = uint32(i)
	}
	return all, nil
}

func (c *consuming) run(ctx context.Context, partitions []uint32) error {
	ctx, c.cancel = context.WithCancel(ctx)
	defer c.cancel()

	bad := 0 // partitions that could not be read
	var last error
	failed := func(p uint32, err error) {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.left <= 0 {
			return // it was stopped by that
		}

		bad++
		last = fmt.Errorf("%s/%d: %w", c.topic, p, err)
		if len(partitions) > 1 {
			_ = c.out.Flush()
			fmt.Fprintf(c.errs, "%s consume: %v\n", c.name, last)
		}
	}

	if c.follow {
		var wg sync.WaitGroup
		for _, p := range partitions {
			wg.Go(func() {
				if err := c.partition(ctx, p); err != nil {
					failed(p, err)
				}
			})
		}
		wg.Wait()
	} else {
		c.inTurn(ctx, partitions, failed)
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if bad > 0 && len(partitions) > 1 {
		last = fmt.Errorf("%s could not be read", api.Plural(bad, "partition", "partitions"))
	}
	return errors.Join(last, c.err, c.out.Flush())
}

// inTurn prints one partition after the other, and calls failed for those that cannot be read.
func (c *consuming) inTurn(ctx context.Context, partitions []uint32, failed func(uint32, error)) {
	for len(partitions) > 0 && !c.enough() {
		p := partitions[0]
		partitions = partitions[1:]
		err := c.partition(ctx, p)
		if err == nil {
			continue
		}

		failed(p, err)
		if !client.HasAnswered(err) {
			return // no node would respond for the others either
		}
		if client.RemoteOutcome(err) == stele.OutcomeRetry {
			partitions = c.available(ctx, partitions, failed) // or each offline one would take the whole timeout too
		}
	}
}

// checksAtOnce bounds the concurrent requests of available.
const checksAtOnce = 128

// available returns the partitions that some node can read now, and calls failed for the others.
func (c *consuming) available(ctx context.Context, partitions []uint32, failed func(uint32, error)) (readable []uint32) {
	errs := make([]error, len(partitions))
	var checks errgroup.Group
	checks.SetLimit(checksAtOnce)
	for i, p := range partitions {
		checks.Go(func() error {
			remote := c.client.Fork()
			remote.Timeout = min(remote.Timeout, client.ReadPatience*time.Duration(len(remote.Addrs)))
			noRecords := url.Values{"partition": {api.Itoa(p)}, "from": {"end"}}
			errs[i] = remote.CallJSON(ctx, http.MethodGet, client.TopicPath(c.topic, "/records"), noRecords, nil, nil)
			return nil
		})
	}
	_ = checks.Wait() // the errors are in errs

	for i, p := range partitions {
		if errs[i] != nil {
			failed(p, errs[i])
		} else {
			readable = append(readable, p)
		}
	}
	return readable
}

// wanted is how many records are still to be printed.
func (c *consuming) wanted() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.left
}

// enough reports whether all that was asked for is printed.
func (c *consuming) enough() bool {
	return c.wanted() <= 0
}

// partition prints one partition. After each piece that any node gave it has
// the whole timeout again.
func (c *consuming) partition(ctx context.Context, partition uint32) error {
	remote := c.client.Fork()
	at := c.from
	for {
		var got piece
		err := remote.AnyNode(ctx, client.ReadPatience, func(opening context.Context, addr string) error {
			var err error
			got, err = c.stream(ctx, opening, remote, addr, partition, at)
			// The next attempt continues after the records that were printed.
			progressed := got.next != "" && (c.follow || got.next != at)
			if progressed && client.RemoteOutcome(err) == stele.OutcomeRetry {
				remote.GoOn()
				return nil
			}
			return err
		})
		if err != nil || got.last || c.enough() {
			return err
		}
		at = got.next
	}
}

// piece is what became of a stream.
type piece struct {
	next string // where to go on; empty: it did not begin
	last bool   // there is no more
}

// stream prints the records that one node sends. The context opening bounds only the
// wait for the response to begin.
func (c *consuming) stream(
	command, opening context.Context,
	remote *client.Client,
	addr string,
	partition uint32,
	from string,
) (got piece, err error) {
	// The node must get the deadline of opening, and not that of the whole command.
	ctx, cancel := context.WithCancel(context.WithoutCancel(command))
	defer cancel()
	defer context.AfterFunc(command, cancel)()
	opened := context.AfterFunc(opening, cancel)

	q := url.Values{
		"partition": {api.Itoa(partition)},
		"from":      {from},
		"follow":    {fmt.Sprint(c.follow)},
		"n":         {api.Itoa(c.wanted())},
	}
	client.SetTimeout(opening, q)

	var answer *http.Response
	path := client.TopicPath(c.topic, "/records")
	if c.follow { // the partition may be idle for any time
		answer, err = remote.Do(ctx, addr, http.MethodGet, path, q, nil)
	} else {
		answer, err = remote.Download(ctx, addr, path, q)
	}
	if err != nil {
		return got, err
	}
	defer answer.Body.Close()
	if !opened() {
		return got, &client.RemoteError{Outcome: stele.OutcomeRetry, Text: opening.Err().Error(), Answered: false}
	}

	got.next = answer.Header.Get(api.OffsetHeader)
	r := bufio.NewReaderSize(answer.Body, 256<<10)
	for {
		text, err := r.ReadBytes('\n')
		if err != nil {
			return got, &client.RemoteError{
				Outcome:  stele.OutcomeRetry,
				Text:     fmt.Sprintf("%s: %v", addr, noEOF(err)),
				Answered: false,
			}
		}

		var line struct {
			api.RecordLine
			api.LastLine
		}
		if err := json.Unmarshal(text, &line); err != nil {
			return got, &client.RemoteError{
				Outcome:  stele.OutcomeRefused,
				Text:     fmt.Sprintf("the answer of %s: %v", addr, err),
				Answered: true,
			}
		}

		switch {
		case line.Error != "":
			return got, &client.RemoteError{
				Outcome:  client.ParseOutcome(line.Outcome),
				Text:     line.Error,
				Answered: true,
				Code:     line.Code,
			}
		case line.Next != nil:
			return piece{api.Itoa(*line.Next), true}, nil
		}

		if !c.print(&line.RecordLine, text, r.Buffered() == 0) {
			return got, nil
		}
		got.next = api.Itoa(line.Offset + 1)
	}
}

// noEOF names the end of a stream that has no last line.
func noEOF(err error) error {
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}

// print prints a record, and reports whether more are wanted.
func (c *consuming) print(line *api.RecordLine, text []byte, flush bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.left <= 0 {
		return false
	}

	if c.json {
		_, c.err = c.out.Write(text)
	} else {
		_, c.err = c.out.WriteString(recordValue(*line) + "\n")
	}
	if c.err == nil && flush {
		c.err = c.out.Flush()
	}

	c.left--
	if c.left <= 0 || c.err != nil {
		c.left = 0
		c.cancel()
		return false
	}
	return true
}
