package topictest

import (
	"slices"
	"strings"
	"sync"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// keptEntries is the number of warnings that a recentLog keeps, and also the number of errors.
// They are counted apart, so that the warnings that follow a panic do not displace its stack.
const keptEntries = 15

// A recentLog keeps the last warnings and errors of a cluster. It is safe for concurrent use.
type recentLog struct {
	mu      sync.Mutex
	entries []logEntry // oldest first
}

type logEntry struct {
	isError bool
	text    string
}

func (l *recentLog) logger() *zap.Logger { return zap.New(logCore{log: l}) }

func (l *recentLog) add(e logEntry) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entries = append(l.entries, e)

	var alike []int
	for i, other := range l.entries {
		if other.isError == e.isError {
			alike = append(alike, i)
		}
	}
	if len(alike) > keptEntries {
		l.entries = slices.Delete(l.entries, alike[0], alike[0]+1)
	}
}

func (l *recentLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()

	var text strings.Builder
	for _, e := range l.entries {
		text.WriteString(e.text)
	}
	return text.String()
}

// printIfFailed prints the log if the test has failed. A TestMain has no *testing.T, and may pass a
// stand-in whose Failed or Logf panics. Nothing is printed then.
func (l *recentLog) printIfFailed(t testing.TB) {
	defer func() { _ = recover() }()
	if text := l.String(); text != "" && t.Failed() {
		t.Logf("topictest: the last warnings and errors of the nodes:\n%s", text)
	}
}

// A logCore writes to a recentLog.
type logCore struct {
	log    *recentLog
	fields []zapcore.Field
}

func (logCore) Enabled(level zapcore.Level) bool { return level >= zapcore.WarnLevel }
func (logCore) Sync() error                      { return nil }

func (c logCore) With(fields []zapcore.Field) zapcore.Core {
	c.fields = slices.Concat(c.fields, fields)
	return c
}

func (c logCore) Check(e zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if !c.Enabled(e.Level) {
		return checked
	}
	return checked.AddCore(e, c)
}

func (c logCore) Write(e zapcore.Entry, fields []zapcore.Field) error {
	fields = slices.Concat(c.fields, fields)

	// As a field, a stack would be printed on one line.
	if i := slices.IndexFunc(fields, func(f zapcore.Field) bool { return f.Key == "stack" && f.String != "" }); i >= 0 {
		e.Stack = fields[i].String
		fields = slices.Delete(fields, i, i+1)
	}

	line, err := zapcore.NewConsoleEncoder(zap.NewDevelopmentEncoderConfig()).EncodeEntry(e, fields)
	if err != nil {
		return err
	}
	defer line.Free()

	c.log.add(logEntry{
		isError: e.Level >= zapcore.ErrorLevel,
		text:    line.String(),
	})
	return nil
}
