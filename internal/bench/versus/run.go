package main

import (
	"context"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/bench/versus/result"
)

// modes maps the names accepted by -mode to measurements.
var modes = map[string]func(*run, context.Context) error{
	"produce":       (*run).produce,
	"keyed":         (*run).keyed,
	"flood":         (*run).flood,
	"dedup":         (*run).dedup,
	"propose":       (*run).propose,
	"put":           (*run).put,
	"cas":           (*run).cas,
	"get":           (*run).get,
	"grow":          (*run).grow,
	"transact":      (*run).transact,
	"transact-work": (*run).transactAndWork,
	"commit":        (*run).commitJobs,
	"decide":        (*run).decideJobs,
	"backlog":       (*run).workBacklog,
	"keys":          (*run).keys,
	"rebuild":       (*run).rebuild,
	"snapshot":      (*run).snapshot,
	"schedule":      (*run).schedule,
	"live":          (*run).live,
	"latency":       (*run).latency,
	"consume":       (*run).consume,
	"coldread":      (*run).coldRead,
	"mirror":        (*run).mirror,
	"group":         (*run).group,
	"queue":         (*run).queue,
	"idle":          (*run).idle,
	"failover":      (*run).failover,
	"idle-failover": (*run).idleFailover,
	"handover":      (*run).handover,
	"restart":       (*run).restart,
	"start":         (*run).starts,
	"resize":        (*run).resize,
	"grown":         (*run).grown,
	"watch":         (*run).watch,
	"tail":          (*run).tail,
	"seek":          (*run).seek,
	"disk":          (*run).disk,
	"limits":        (*run).limits,
}

// clientModes lists the modes that accept -client.
var clientModes = []string{"produce", "group", "queue", "put", "cas", "get", "watch", "tail", "seek", "decide"}

// A run measures one cell and fills in its result.
type run struct {
	result.Result
	dir     string
	subject Subject // nil in the modes that measure the machine

	credentials credentials  // zero until the first start
	filled      *filledStore // nil until fillKeys has succeeded
}

func newRun(cell result.Cell, dir string) *run {
	return &run{
		dir: dir,
		Result: result.Result{
			Cell:  cell,
			At:    time.Now().UTC().Format(time.RFC3339),
			Extra: map[string]float64{},
		},
	}
}

// next returns a run of another cell with the same subject and keys.
func (r *run) next(cell result.Cell) *run {
	next := newRun(cell, r.dir)
	next.Note = r.Note
	next.subject = r.subject
	next.credentials = r.credentials
	next.filled = r.filled
	return next
}

// measure starts the subject, unless it is running, and runs the cell's mode. It leaves the subject running.
func (r *run) measure(ctx context.Context) error {
	if r.HasSubject() && r.subject == nil {
		start := time.Now()
		if err := r.start(ctx); err != nil {
			return fmt.Errorf("start: %w", err)
		}
		r.StartS = time.Since(start).Seconds()
	}
	err := modes[r.Mode](r, ctx)
	r.RSSMiB = rssMiB()
	return err
}

func (r *run) start(ctx context.Context) error {
	r.subject = subjects[r.Subject]()
	switch s := r.subject.(type) {
	case *steleSubject:
		s.codec = codecs[r.Codec]
		s.prefetch = r.Prefetch
		s.stale = r.Stale
		s.impatient = r.Mode == "start"
		s.grows = r.Mode == "resize" || r.Mode == "grown"
		s.passive = r.Mode == "grown"
	case *natsSubject:
		s.stale = r.Stale
	}

	if r.Client {
		remote, err := as[RemoteCaller](r.subject)
		if err != nil {
			return err
		}
		remote.CallFromClient()
	}

	r.Note = r.subject.Note(r.Durable)
	if r.Delay > 0 {
		d, err := as[Delayer](r.subject)
		if err != nil {
			return err
		}
		d.SetDelay(r.Delay)
	}
	if err := r.encrypt(); err != nil {
		return err
	}
	return r.subject.Start(ctx, r.dir, r.Nodes, r.Partitions, r.Durable)
}

// encrypt gives the subject the run's credentials, if the cell asks for that.
func (r *run) encrypt() (err error) {
	if !r.Encrypted {
		return nil
	}

	subject, ok := r.subject.(Encrypter)
	if !ok {
		r.Note += "; not encrypted"
		return nil
	}

	// The credentials are made once, so that no timed start pays for them.
	if !r.credentials.encrypted() {
		if r.credentials, err = newCredentials(r.dir); err != nil {
			return err
		}
	}
	subject.Encrypt(r.credentials)
	return nil
}

// stop closes the subject, if it is running.
func (r *run) stop() error {
	subject := r.subject
	if subject == nil {
		return nil
	}

	r.subject = nil
	return subject.Close()
}

// firstWrite writes to partition 0 of a subject that may not be ready.
func (r *run) firstWrite(ctx context.Context) error {
	value := randomValues(r.ValueSize, 1)[0]
	return retry(ctx, time.Second, func(ctx context.Context) error {
		if refresher, ok := r.subject.(Refresher); ok {
			if err := refresher.Refresh(ctx, 0); err != nil {
				return err
			}
		}
		return r.subject.Produce(ctx, 0, value)
	})
}

// setUsage records the cost of processing some records.
func (r *run) setUsage(u usage, records int64) {
	r.Seconds = u.seconds
	r.Ops = records
	r.PeakRSSMiB = peakRSSMiB()
	if u.seconds == 0 {
		return
	}
	if _, ok := r.subject.(*riverSubject); ok {
		u.cpu = u.busy // most of its work is done by PostgreSQL's many processes
	}

	r.CPUPct = u.cpu / u.seconds * 100
	other := u.busy - u.cpu
	if r.DiskLimit > 0 {
		r.DiskCPU = u.parent / u.seconds * 100
		other -= u.parent
	}
	r.OtherCPU = u.percentOfMachine(other)
	r.Steal = u.percentOfMachine(u.steal)
	if records > 0 {
		payload := float64(records) * float64(r.ValueSize)
		r.OpsPerS = float64(records) / u.seconds
		r.MBPerS = payload / u.seconds / 1e6
		r.CPUSPerMop = u.cpu / float64(records) * 1e6
		r.WriteAmp = u.written / payload
		r.DiskAmp = u.device / payload
	}
}

func (r *run) setLatency(h *histogram) {
	r.P50us = h.quantile(.5)
	r.P99us = h.quantile(.99)
	r.P999us = h.quantile(.999)
	r.MaxUs = h.quantile(1)
}
