package kafkatest

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"flag"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kafka"
)

var runSuites = flag.Bool("suites", false, "run the clients' own test suites, which need ports 9092 and 9093 of 127.0.0.1")

func TestSuiteOfFranzGo(t *testing.T) {
	s := newSuite(t, "franz-go")
	c := startForSuite(t, 3)
	for i := range 3 {
		c.serve(i, listen(t), kafka.Config{AutoCreateTopics: true})
	}
	oauth := startForSuite(t, 1)
	oauth.serve(0, listen(t), kafka.Config{AuthenticateToken: checkUnsignedJWT})
	s.env = []string{"KGO_SEEDS=" + strings.Join(c.addrs, ","), "KGO_TEST_OAUTH_SEEDS=" + oauth.addrs[0], "KGO_TEST_RECORDS=20000", "KGO_LOG_LEVEL=none"}
	// The package's other tests need no broker.
	s.run(t, "github.com/twmb/franz-go/pkg/kgo", regexp.MustCompile(`newTestClient\(|tmp\w*Topic\w*\(|adm\(\)|Seeds\b`))
}

// checkUnsignedJWT accepts a token that has not expired, like Kafka's validator for development.
func checkUnsignedJWT(_ context.Context, token string) (user string, err error) {
	_, rest, _ := strings.Cut(token, ".")
	payload, err := base64.RawURLEncoding.DecodeString(strings.TrimSuffix(rest, "."))
	var claims struct {
		Sub string
		Exp int64
	}
	if err != nil || json.Unmarshal(payload, &claims) != nil || claims.Exp <= time.Now().Unix() {
		return "", errors.New("invalid token")
	}
	return claims.Sub, nil
}

// The suite expects the broker of its docker-compose.yml: broker 1 at localhost:9092,
// and SASL at port 9093. A node has one listener, so that is a second cluster.
func TestSuiteOfKafkaGo(t *testing.T) {
	s := newSuite(t, "kafka-go")
	serveAt := func(port string, cfg kafka.Config) *cluster {
		l, err := net.Listen("tcp", "127.0.0.1:"+port)
		require.NoError(t, err)
		c := startForSuite(t, 1)
		cfg.Advertise, cfg.AutoCreateTopics, cfg.MinSessionTimeout = "localhost:"+port, true, 6*time.Second
		c.serve(0, l, cfg)
		c.create("test-writer-0", stele.TopicConfig{}) // some tests count on earlier ones for it
		return c
	}
	plain := serveAt("9092", kafka.Config{})
	serveAt("9093", kafka.Config{
		Authenticate: func(_ context.Context, user, password string) error {
			if user != "adminplain" || password != "admin-secret" {
				return errors.New("wrong password")
			}
			return nil
		},
		Authorize: func(ctx context.Context, a kafka.Access) bool {
			if a.Operation == kafka.Create && a.Topic != "" { // a test deletes at one port what it created at the other
				_, _ = plain.Node(0).CreateTopic(ctx, a.Topic, stele.TopicConfig{})
			}
			return true
		},
	})
	s.env = []string{"KAFKA_VERSION=3.7.0"}
	for _, pkg := range []string{"", "/compress", "/sasl", "/topics"} {
		s.run(t, "github.com/segmentio/kafka-go"+pkg, regexp.MustCompile(""))
	}
}

func startForSuite(t *testing.T, n int) *cluster {
	c := startNodes(t, n)
	c.ctx = t.Context() // each test of a suite has its own limit
	return c
}

// An outcome is how a test of a suite ends.
type outcome string

const (
	passed  outcome = "PASS"
	failed  outcome = "FAIL"
	skipped outcome = "SKIP"
	omitted outcome = "OMIT" // never started
)

// A suite is the tests of a client's module, at the version in go.mod.
type suite struct {
	env        []string
	exceptions map[string]outcome // the tests that do not pass

	mu      sync.Mutex
	results map[string]outcome
}

func newSuite(t *testing.T, name string) *suite {
	if !*runSuites {
		t.Skip("needs -suites")
	}
	s := &suite{exceptions: readExceptions(t, filepath.Join("testdata", name+".txt")), results: map[string]outcome{}}
	t.Cleanup(func() {
		counts := map[outcome]int{}
		for _, o := range s.results {
			counts[o]++
		}
		t.Logf("%s, tests and subtests: %v", name, counts)
		if !strings.Contains(flag.Lookup("test.run").Value.String(), "/") {
			for test := range s.exceptions {
				assert.NotEmpty(t, s.results[test], "%s is listed, but the suite has no such test", test)
			}
		}
	})
	return s
}

// readExceptions reads lines of an outcome, a test and a reason.
func readExceptions(t *testing.T, file string) map[string]outcome {
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	exceptions := map[string]outcome{}
	for line := range strings.Lines(string(text)) {
		if f := strings.Fields(line); len(f) > 0 && f[0] != "#" {
			require.True(t, len(f) > 2 && slices.Contains([]outcome{failed, skipped, omitted}, outcome(f[0])), "%s: bad line %q", file, line)
			exceptions[f[1]] = outcome(f[0])
		}
	}
	return exceptions
}

// run runs the package's tests whose source matches pick. Each gets its own process,
// because some panic when they fail. Examples never run: they dial other hosts.
func (s *suite) run(t *testing.T, pkg string, pick *regexp.Regexp) {
	binary := filepath.Join(t.TempDir(), "suite.test")
	goCommand(t, "test", "-c", "-vet=off", "-o", binary, pkg)
	dir := goCommand(t, "list", "-f", "{{.Dir}}", pkg)
	for _, test := range testsIn(t, dir, pick) {
		t.Run(test, func(t *testing.T) {
			t.Parallel()
			omit := s.omit(test)
			if s.exceptions[test] == omitted {
				return
			}
			cmd := exec.CommandContext(t.Context(), binary, "-test.v", "-test.parallel=8", "-test.timeout="+patience.String(),
				"-test.run=^"+test+"$", "-test.skip="+omit)
			// Nothing is inherited, because variables can point a suite at other brokers.
			cmd.Dir, cmd.Env = dir, s.env
			out, err := cmd.CombinedOutput()
			results := parseResults(string(out))
			assert.NotEmpty(t, results, "the test did not start")
			if err != nil && results[test] != failed {
				t.Errorf("the process failed after the test: %v", err)
			}
			s.check(t, results)
			if t.Failed() {
				t.Logf("%.20000s", progressLine.ReplaceAll(out, nil))
			}
		})
	}
}

// omit returns the pattern of what must not run of a test.
func (s *suite) omit(test string) string {
	var patterns []string
	for name, o := range s.exceptions {
		if o == omitted && strings.HasPrefix(name+"/", test+"/") {
			s.record(map[string]outcome{name: omitted})
			patterns = append(patterns, "^"+strings.ReplaceAll(regexp.QuoteMeta(name), "/", "$/^")+"$")
		}
	}
	return strings.Join(patterns, "|")
}

func (s *suite) record(results map[string]outcome) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.Copy(s.results, results)
}

func (s *suite) check(t *testing.T, results map[string]outcome) {
	s.record(results)
	for name, got := range results {
		want, listed := s.exceptions[name]
		if !listed {
			want = passed
		}
		if got != want {
			t.Errorf("%s: got %s, want %s", name, got, want)
		}
	}
}

var (
	resultLine   = regexp.MustCompile(`(?:=== RUN  |--- (PASS|FAIL|SKIP):) (\S+)`)
	progressLine = regexp.MustCompile(`(?m)^(===| *--- PASS).*\n`)
)

// parseResults reads the output of a verbose run. A test that began and did not end has failed.
func parseResults(out string) map[string]outcome {
	results := map[string]outcome{}
	for _, m := range resultLine.FindAllStringSubmatch(out, -1) {
		results[m[2]] = outcome(m[1])
		if m[1] == "" {
			results[m[2]] = failed
		}
	}
	return results
}

var testFunc = regexp.MustCompile(`(?ms)^func (Test\w+)\(\w+ \*testing\.T\) \{$.*?^\}$`)

func testsIn(t *testing.T, dir string, pick *regexp.Regexp) (tests []string) {
	files, err := filepath.Glob(filepath.Join(dir, "*_test.go"))
	require.NoError(t, err)
	for _, file := range files {
		source, err := os.ReadFile(file)
		require.NoError(t, err)
		for _, m := range testFunc.FindAllSubmatch(source, -1) {
			if pick.Match(m[0]) {
				tests = append(tests, string(m[1]))
			}
		}
	}
	require.NotEmpty(t, tests, dir)
	return tests
}

func goCommand(t *testing.T, args ...string) string {
	cmd := exec.CommandContext(t.Context(), "go", args...)
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	require.NoError(t, err, "go %v", args)
	return strings.TrimSpace(string(out))
}
