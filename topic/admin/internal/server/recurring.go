package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/feature/schedule/recurring"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/schedule"
)

const (
	// A listing asks for the states of jobsAtOnce jobs at a time, and waits jobStateTime for each.
	jobsAtOnce   = 32
	jobStateTime = 3 * time.Second
)

func recurringOps() []declaration {
	return []declaration{
		unary("listRecurring", "GET /recurring", Read, (*Server).listRecurring, "list a service's recurring jobs, with their last and next runs").
			command("recurring list", func(w io.Writer, _ listRecurringIn, all []api.RecurringJob) {
				table(w, "NAME RULE STATE PENDING NEXT LAST-DUE LAST-RUN TOOK RESULT", all, recurringRow)
			}).op().needsOnly(toReadRecurring),
		unary("runRecurring", "POST /recurring/{name}/run", Change, (*Server).runRecurring,
			"run a recurring job now\nThe job's schedule is unchanged. This returns without waiting for the run.").
			command("recurring run", func(w io.Writer, in runRecurringIn, _ api.RequestedRun) {
				fmt.Fprintf(w, "queued a run of %s; `stele recurring list` shows its result\n", in.Name)
			}).op().needsOnly(toRunRecurring),
	}
}

type listRecurringIn struct {
	Team string `param:"team" help:"<name> of a team, to list only that team's jobs (default all jobs)"`
}

// recurringTeams returns the team with a name. Without one, it returns all that have a scheduler, and the empty one.
func (s *Server) recurringTeams(only string) []recurring.Team {
	teams := []recurring.Team{recurring.Team(only)}
	for _, t := range s.node.Topics() {
		kind, store, _ := reserved.Split(t.Name)
		if team, ok := recurring.TeamOf(store); ok && only == "" && kind == "schedule" && !slices.Contains(teams, team) {
			teams = append(teams, team)
		}
	}
	return teams
}

func toReadRecurring(s *Server, r request) (all []auth.Access) {
	for _, team := range s.recurringTeams(r.Get("team")) {
		all = append(all,
			auth.Access{Operation: permit.View, StoreKind: "schedule", Store: team.Scheduler()},
			auth.Access{Operation: permit.View, StoreKind: "kv", Store: team.Runs()})
	}
	return all
}

func toRunRecurring(_ *Server, r request) []auth.Access {
	return []auth.Access{{Operation: auth.Write, Topic: recurring.JobOf(r.Get("name")).Topic()}}
}

func recurringRow(j api.RecurringJob) []any {
	row := []any{j.Name, j.Rule, j.State, j.Pending, when(j.Next), when(j.LastDue)}
	if j.LastRun == nil {
		return append(row, "-", "-", cmp.Or(j.Error, "-"))
	}
	return append(row, when(j.LastRun.Started), j.LastRun.Took, cmp.Or(j.LastRun.Error, j.Error, "ok"))
}

// jobsOf returns the jobs of a team as its scheduler knows them.
func (s *Server) jobsOf(ctx context.Context, team recurring.Team) (all []api.RecurringJob, _ error) {
	scheduler, err := openStore(ctx, s, "schedule", storeRef{team.Scheduler()}, schedule.Open)
	if errors.Is(err, stele.ErrTopicNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	for it, err := range scheduler.All(ctx) {
		if err != nil {
			return nil, err
		}
		if it.Repeat == "" { // the recurring ones come first
			break
		}
		if job := (recurring.Job{Team: team, Name: it.ID}); it.Topic == job.Topic() {
			all = append(all, api.RecurringJob{
				Name:    job.String(),
				Rule:    it.Repeat,
				Next:    it.At,
				LastDue: it.Last,
				State:   "unknown",
			})
		}
	}
	return all, nil
}

func (s *Server) listRecurring(ctx context.Context, in listRecurringIn) ([]api.RecurringJob, error) {
	all := []api.RecurringJob{}
	for _, team := range s.recurringTeams(in.Team) {
		jobs, err := s.jobsOf(ctx, team)
		if err != nil {
			return nil, err
		}
		all = append(all, jobs...)
	}
	slices.SortFunc(all, func(a, b api.RecurringJob) int { return cmp.Compare(a.Name, b.Name) })

	var calls errgroup.Group
	calls.SetLimit(jobsAtOnce)
	for i := range all {
		calls.Go(func() error {
			if err := errors.Join(s.addJobState(ctx, &all[i]), s.addLastRun(ctx, &all[i])); err != nil {
				all[i].Error = err.Error()
			}
			return nil
		})
	}
	return all, calls.Wait()
}

func (s *Server) addJobState(ctx context.Context, j *api.RecurringJob) error {
	ctx, cancel := context.WithTimeout(ctx, jobStateTime)
	defer cancel()
	status, err := s.recurringStatus(ctx, j.Name)
	if err == nil {
		j.State = jobState(status)
		j.Pending = status.Depth - status.Failed
	}
	return err
}

func (s *Server) addLastRun(ctx context.Context, j *api.RecurringJob) error {
	ctx, cancel := context.WithTimeout(ctx, jobStateTime)
	defer cancel()

	job := recurring.JobOf(j.Name)
	runs, err := openStore(ctx, s, "kv", storeRef{job.Runs()}, kv.Open)
	var e kv.Entry
	if err == nil {
		e, err = runs.Get(ctx, job.Name)
	}
	if errors.Is(err, stele.ErrTopicNotFound) || errors.Is(err, kv.ErrNotFound) {
		return nil
	}

	if r := recurring.Decode(e.Value); !r.Started.IsZero() {
		j.LastRun = &api.RecurringRun{
			Due:      r.Due,
			Started:  r.Started,
			Took:     r.Took.Round(time.Millisecond).String(),
			Node:     r.Node,
			Error:    r.Error,
			Failures: r.Failures,
		}
	}
	return err
}

func (s *Server) recurringStatus(ctx context.Context, name string) (stele.QueueStatus, error) {
	job := recurring.JobOf(name)
	q, err := s.node.OpenQueue(ctx, job.Topic(), job.Name)
	if err != nil {
		return stele.QueueStatus{}, err
	}
	return q.Status(ctx)
}

func jobState(s stele.QueueStatus) string {
	switch {
	case s.Paused:
		return "paused"
	case s.Leased > 0:
		return "running"
	case s.Depth > s.Delayed+s.Failed:
		return "waiting"
	case s.Delayed > 0:
		return "retrying"
	}
	return "idle"
}

type runRecurringIn struct {
	Name  string `param:"name" help:"<name> of the recurring job"`
	Force bool   `param:"force" help:"add the run even if the job is paused, running or waiting to run"`
}

// runRecurring refuses a job that is not at rest, so that a repeated command does not pile up runs.
func (s *Server) runRecurring(ctx context.Context, in runRecurringIn) (api.RequestedRun, error) {
	status, err := s.recurringStatus(ctx, in.Name)
	if err != nil {
		return api.RequestedRun{}, err
	}
	if state := jobState(status); state != "idle" && state != "retrying" && !in.Force {
		text := fmt.Sprintf("the job is %s; with force, a run is added anyway", state)
		return api.RequestedRun{}, &requestError{http.StatusConflict, stele.OutcomeRefused, text}
	}
	producer, err := s.theProducer(stele.AcksQuorum)
	if err != nil {
		return api.RequestedRun{}, err
	}
	due := time.Now().UTC().Truncate(time.Millisecond)
	_, err = producer.Produce(ctx, recurring.JobOf(in.Name).Topic(), stele.Record{Timestamp: due})
	return api.RequestedRun{Due: due}, err
}
