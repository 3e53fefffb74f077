package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"

	"github.com/stelelog/stele/internal/bench/versus/result"
)

const (
	// riverConnections is the size of the pool of the callers, and of that of the workers.
	riverConnections = 16
	// distantConnections replaces it for the callers on a link with a delay, where a connection mostly waits.
	distantConnections = 48
)

// riverSubject is River on PostgreSQL. It has one queue, whatever the partitions.
type riverSubject struct {
	postgres
	callers, workers *pgxpool.Pool // apart, so that the callers do not starve the workers

	tuning riverTuning
	client *river.Client[pgx.Tx]
	handle func([]byte)
}

// A riverTuning has the settings that depend on the load.
type riverTuning struct {
	cooldown time.Duration // the least time between two fetches
	pollOnly bool
	workers  int
}

// riverTuningFor returns the best settings that were found for a cell.
func riverTuningFor(cell result.Cell) riverTuning {
	t := riverTuning{cooldown: time.Millisecond, workers: workersFor(cell)}
	switch {
	case cell.Mode == "backlog":
		t.cooldown = 20 * time.Millisecond
		t.pollOnly = true
		t.workers = river.QueueNumWorkersMax
	case cell.Inflight > 1, cell.Mode == "decide": // rare fetches leave the processors to the commits
		t.cooldown = 250 * time.Millisecond
		t.pollOnly = true
		t.workers = backlogWorkers // each fetch takes at most that many
	}
	return t
}

type riverJob struct{ Value []byte }

func (riverJob) Kind() string { return "versus" }

func (s *riverSubject) Note(bool) string {
	return "River " + moduleVersion("github.com/riverqueue/river") + " with pgx on PostgreSQL, in processes of its own; " +
		"a commit waits for the sync of the primary and of a quorum of streaming standbys; shared_buffers of 512 MB; loopback TCP; " +
		"the CPU time is that of the whole machine"
}

func (s *riverSubject) Start(ctx context.Context, dir string, nodes, _ int, durable bool) error {
	if !durable || nodes%2 == 0 {
		return fmt.Errorf("unsynced writes, or an even number of nodes: %w", errors.ErrUnsupported)
	}
	err := s.start(ctx, dir, nodes)
	if err != nil {
		return err
	}

	callers := riverConnections
	if s.links.delay > 0 {
		callers = distantConnections
	}
	if s.callers, err = pgxpool.New(ctx, fmt.Sprint(s.url, "&pool_max_conns=", callers)); err != nil {
		return err
	}
	if s.workers, err = pgxpool.New(ctx, fmt.Sprint(s.url, "&pool_max_conns=", riverConnections)); err != nil {
		return err
	}

	migrator, err := rivermigrate.New(riverpgxv5.New(s.workers), nil)
	if err == nil {
		_, err = migrator.Migrate(ctx, rivermigrate.DirectionUp, nil)
	}
	return err
}

// CallFromClient changes nothing, because PostgreSQL has only clients.
func (s *riverSubject) CallFromClient() {}

func (s *riverSubject) Produce(context.Context, int, []byte) error {
	return fmt.Errorf("only the modes commit, decide and backlog: %w", errors.ErrUnsupported)
}

func (s *riverSubject) Close() error {
	err := s.stopWorkers()
	for _, pool := range []*pgxpool.Pool{s.callers, s.workers} {
		if pool != nil {
			pool.Close()
		}
	}
	s.killProcesses()
	s.links.closeRelays()
	return err
}

func (s *riverSubject) stopWorkers() error {
	if s.handle == nil {
		return nil
	}
	return within(context.Background(), 10*time.Second, s.client.Stop)
}

func (s *riverSubject) OpenJobs(ctx context.Context, cell result.Cell, rows int) (jobQueue, error) {
	if err := s.stopWorkers(); err != nil {
		return nil, err
	}
	_, err := s.callers.Exec(ctx, fmt.Sprintf(`DROP TABLE IF EXISTS rows;
		CREATE TABLE rows (id integer PRIMARY KEY, value bytea);
		INSERT INTO rows SELECT generate_series(0, %d)`, rows))
	if err != nil {
		return nil, err
	}

	workers := river.NewWorkers()
	river.AddWorker(workers, river.WorkFunc(func(_ context.Context, job *river.Job[riverJob]) error {
		s.handle(job.Args.Value)
		return nil
	}))

	s.tuning = riverTuningFor(cell)
	cfg := &river.Config{
		FetchCooldown: s.tuning.cooldown,
		PollOnly:      s.tuning.pollOnly,
		Queues:        map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: s.tuning.workers}},
		Workers:       workers,
		Logger:        slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn})),
	}
	if cfg.PollOnly {
		cfg.FetchPollInterval = cfg.FetchCooldown
	}

	s.handle = nil
	s.client, err = river.NewClient(riverpgxv5.New(s.workers), cfg)
	return s, err
}

func (s *riverSubject) describe(mode string) (api, note string) {
	connections := s.callers.Config().MaxConns
	if mode == "decide" {
		return "InsertTx", fmt.Sprintf("BEGIN with SELECT FOR UPDATE, then InsertTx, then UPDATE with COMMIT, on %d connections", connections)
	}
	return "InsertTx", fmt.Sprintf("an UPDATE and InsertTx in one transaction, on %d connections; %d workers, a FetchCooldown of %v, PollOnly %t",
		connections, s.tuning.workers, s.tuning.cooldown, s.tuning.pollOnly)
}

func (s *riverSubject) commit(ctx context.Context, _, row int, value []byte) error {
	return pgx.BeginFunc(ctx, s.callers, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, "UPDATE rows SET value = $1 WHERE id = $2", value, row)
		if err == nil {
			_, err = s.client.InsertTx(ctx, tx, riverJob{value}, nil)
		}
		return err
	})
}

// decide pipelines all that it can. InsertTx waits for its result, so that leaves three requests.
func (s *riverSubject) decide(ctx context.Context, _, row int, value []byte) error {
	conn, err := s.callers.Acquire(ctx)
	if err != nil {
		return err
	}
	defer conn.Release() // after an error, the pool closes a connection that is still in its transaction

	var first, last pgx.Batch
	first.Queue("BEGIN")
	first.Queue("SELECT value FROM rows WHERE id BETWEEN $1 AND $2 FOR UPDATE", row, row+2)
	last.Queue("UPDATE rows SET value = $1 WHERE id = $2", value, row)
	last.Queue("COMMIT")

	if err := conn.SendBatch(ctx, &first).Close(); err != nil {
		return err
	}
	if _, err := s.client.InsertTx(ctx, begunTx{conn: conn}, riverJob{value}, nil); err != nil {
		return err
	}
	return conn.SendBatch(ctx, &last).Close()
}

// A begunTx is a transaction that a batch has begun. It has only the methods that InsertTx calls.
type begunTx struct {
	pgx.Tx
	conn *pgxpool.Conn
}

func (tx begunTx) Conn() *pgx.Conn { return tx.conn.Conn() }

func (tx begunTx) Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error) {
	return tx.conn.Exec(ctx, sql, args...)
}

func (tx begunTx) Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error) {
	return tx.conn.Query(ctx, sql, args...)
}

func (tx begunTx) QueryRow(ctx context.Context, sql string, args ...any) pgx.Row {
	return tx.conn.QueryRow(ctx, sql, args...)
}

func (s *riverSubject) fill(ctx context.Context, n int) error {
	jobs := make([]river.InsertManyParams, n)
	for i := range jobs {
		jobs[i].Args = riverJob{}
	}
	_, err := s.client.InsertManyFast(ctx, jobs)
	return err
}

func (s *riverSubject) work(ctx context.Context, handle func([]byte)) error {
	// A table that has just been filled has no statistics yet, and its fetches would get a poor plan.
	if _, err := s.callers.Exec(ctx, "ANALYZE"); err != nil {
		return err
	}

	s.handle = handle
	return s.client.Start(ctx)
}

func (s *riverSubject) pending(ctx context.Context) (n int64, err error) {
	err = s.callers.QueryRow(ctx, "SELECT count(*) FROM river_job WHERE state IN ('available', 'running')").Scan(&n)
	return n, err
}
