package main

import (
	"encoding/json"
	"io"

	"github.com/hashicorp/raft"
)

// A store is the replicated map. Its keys are the JSON of the clients' keys.
type store struct{ values fields }

func (s *store) Apply(entry *raft.Log) any {
	request := decoded[struct {
		Type            string
		Key             json.RawMessage
		Value, From, To any
	}](entry.Data)
	key := string(request.Key)
	switch value, exists := s.values[key]; {
	case request.Type == "write":
		s.values[key] = request.Value
	case !exists:
		return failure(20)
	case request.Type == "read":
		return fields{"value": value}
	case value != request.From:
		return failure(22)
	case !*dropsCas || entry.Index < 60: // late, so that faults come first
		s.values[key] = request.To
	}
	return fields{}
}

func (s *store) Snapshot() (raft.FSMSnapshot, error) {
	return image(must(json.Marshal(s.values))), nil
}

func (s *store) Restore(source io.ReadCloser) error {
	s.values = fields{}
	return json.NewDecoder(source).Decode(&s.values)
}

type image []byte

func (i image) Persist(sink raft.SnapshotSink) error {
	must(sink.Write(i))
	return sink.Close()
}

func (image) Release() {}
