// Applies YAML: a server dry run and its diff first, and the write only after confirmation.
import { useRef, useState } from "preact/hooks";
import { ApiError, query, send } from "../../api";
import { Cell, useCell } from "../../cell";
import { count, plain } from "../../format";
import { useConnection, useNamespace } from "../../session";
import { Badge, Card, Confirm, Icon, toast } from "../../ui";
import { diff } from "./diff";

interface Change {
  name: string;
  namespace: string | null;
  outcome: "created" | "configured" | "unchanged";
  isValidated: boolean;
  before: string;
  after: string;
}

interface Result {
  changes: Change[];
  warnings: string[];
}

/** The editor's text outlives a visit to another page. */
const draft = new Cell("");

const apply = (text: string, namespace: string, dryRun: boolean) =>
  send<Result>("POST", `/local/apply${query({ namespace, dryRun })}`, text, "application/yaml");

/** Windows PowerShell saves text as UTF-16 with a byte order mark. */
async function readFile(file: File): Promise<string> {
  const bytes = new Uint8Array(await file.arrayBuffer());
  return new TextDecoder({ 0xff: "utf-16le", 0xfe: "utf-16be" }[bytes[0]]).decode(bytes).replace(/\r\n/g, "\n");
}

function Diff({ change: { name, namespace, outcome, isValidated, before, after } }: { change: Change }) {
  const [label, tone] = (
    { created: ["New", "ok"], configured: ["Changed", "warn"], unchanged: ["Unchanged", "muted"] } as const
  )[outcome];
  const tones = { "+": "ok", "-": "bad", " ": "", "…": "" };
  return (
    <div class="reason">
      <p class="row">
        <Badge tone={tone}>{label}</Badge>
        <strong>{plain(name)}</strong>
        {namespace && <span class="muted">in {plain(namespace)}</span>}
      </p>
      {!isValidated && <p class="muted">It needs another object of this input, so it has no dry run.</p>}
      {before === after ? (
        outcome === "configured" && <p class="muted">Only the ownership of fields changes.</p>
      ) : (
        <pre class="diff">
          {diff(before, after).map(({ sign, text }) => (
            <span class={tones[sign]}>{`${sign} ${plain(text)}`}</span>
          ))}
        </pre>
      )}
    </div>
  );
}

export function ApplyYaml() {
  const [text, namespace, { state }] = [useCell(draft), useNamespace(), useConnection()];
  const editor = useRef<HTMLTextAreaElement>(null);
  const [preview, setPreview] = useState<Result & { text: string; namespace: string }>();
  const [isBusy, setBusy] = useState(false);
  const [errors, setErrors] = useState<string[]>([]);

  async function review() {
    if (isBusy) return;
    setBusy(true);
    setErrors([]);
    try {
      setPreview({ ...(await apply(text, namespace, true)), text, namespace });
    } catch (thrown) {
      setErrors(ApiError.from(thrown).message.split("\n"));
    }
    setBusy(false);
  }

  function selectLine(number: number) {
    const lines = text.split("\n").slice(0, number);
    const end = lines.join("\n").length;
    editor.current?.setSelectionRange(end - (lines.at(-1)?.length ?? 0), end);
    editor.current?.focus();
  }

  const problem = (line: string) => {
    const [, number, message = line] = /^input:(\d+)(?::\d+)?: (.*)/.exec(line) ?? [];
    return (
      <p>
        {number && <button onClick={() => selectLine(Number(number))}>Line {number}</button>} {plain(message)}
      </p>
    );
  };
  const open = async ({ currentTarget: input }: { currentTarget: HTMLInputElement }) => {
    const texts = await Promise.all([...(input.files ?? [])].map(readFile));
    if (texts.length) draft.set(texts.join("\n---\n"));
    input.value = "";
  };
  const changed = (changes: Change[]) => changes.filter(({ outcome }) => outcome !== "unchanged").length;
  return (
    <Card title="Apply YAML">
      <textarea
        ref={editor}
        rows={14}
        aria-label="YAML"
        placeholder="Paste manifests here. You see a diff before anything changes."
        spellcheck={false}
        autocapitalize="off"
        wrap="off"
        value={text}
        onInput={(event) => draft.set(event.currentTarget.value)}
      />
      {errors.length > 0 && (
        <div class="notice bad" role="alert">
          <Icon name="warn" />
          <div class="reason">{errors.map(problem)}</div>
        </div>
      )}
      <div class="row">
        <button class="primary" disabled={!text.trim() || state !== "live"} onClick={review}>
          {isBusy && <span class="spinner" />}
          Review changes
        </button>
        <label class="button file">
          Open files
          <input class="sr-only" type="file" multiple accept=".yaml,.yml,.json" onChange={open} />
        </label>
        <span class="muted">Objects without a namespace go to {plain(namespace) || "that of your kubeconfig"}.</span>
      </div>
      {preview && (
        <Confirm
          title={
            changed(preview.changes)
              ? `Apply changes to ${count(changed(preview.changes), "object")}?`
              : "Nothing changes"
          }
          action="Apply"
          disabled={!changed(preview.changes)}
          onClose={() => setPreview(undefined)}
          onConfirm={async () => {
            const { changes } = await apply(preview.text, preview.namespace, false);
            toast(`Applied changes to ${count(changed(changes), "object")}.`);
          }}
        >
          {preview.warnings.map((warning) => (
            <p class="notice warn">{plain(warning.replace(/^input:/, "Line "))}</p>
          ))}
          <div class="stack diffs" role="group" aria-label="Changes" tabIndex={0}>
            {preview.changes.map((change) => (
              <Diff change={change} />
            ))}
          </div>
        </Confirm>
      )}
    </Card>
  );
}
