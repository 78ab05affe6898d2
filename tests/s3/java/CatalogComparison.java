import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.Set;
import java.util.TreeMap;
import org.apache.iceberg.BaseTable;
import org.apache.iceberg.DataFile;
import org.apache.iceberg.DataFiles;
import org.apache.iceberg.GenericStatisticsFile;
import org.apache.iceberg.PartitionSpec;
import org.apache.iceberg.Schema;
import org.apache.iceberg.Snapshot;
import org.apache.iceberg.Table;
import org.apache.iceberg.TableMetadataParser;
import org.apache.iceberg.Transaction;
import org.apache.iceberg.catalog.Catalog;
import org.apache.iceberg.catalog.Namespace;
import org.apache.iceberg.catalog.SupportsNamespaces;
import org.apache.iceberg.catalog.TableIdentifier;
import org.apache.iceberg.catalog.ViewCatalog;
import org.apache.iceberg.expressions.Expressions;
import org.apache.iceberg.inmemory.InMemoryCatalog;
import org.apache.iceberg.inmemory.InMemoryFileIO;
import org.apache.iceberg.rest.RESTCatalog;
import org.apache.iceberg.types.Types;
import org.apache.iceberg.view.BaseView;
import org.apache.iceberg.view.ViewMetadataParser;

/**
 * Gives the same seeded calls of Iceberg's Java API to its InMemoryCatalog and to Plinth, and compares the outcome and the metadata
 * after each call.
 *
 * <p>Arguments: the catalog's URI, the warehouse, a bearer token, the first seed, and the number of seeds. The last line of the
 * output counts the calls of each kind that have succeeded.
 */
public class CatalogComparison {
  private static final int CALLS = 14;
  private static final ObjectMapper JSON = new ObjectMapper();
  private static final Schema SCHEMA =
      new Schema(
          Types.NestedField.required(7, "id", Types.LongType.get()),
          Types.NestedField.optional(3, "tags", Types.ListType.ofOptional(9, Types.StringType.get())),
          Types.NestedField.optional(4, "tỉnh", Types.StringType.get()),
          Types.NestedField.optional(5, "at", Types.TimestampType.withZone()));
  private static final List<String> KINDS =
      List.of(
          "append", "append", "append", "transaction", "statistics", "statistics", "expire", "branch", "append to branch", "tag",
          "remove reference", "rollback", "stage and pick", "schema", "spec", "order", "properties", "upgrade", "replace",
          "create again", "register", "rename", "view", "view");

  public static void main(String[] arguments) throws Exception {
    RESTCatalog plinth = new RESTCatalog();
    plinth.initialize(
        "plinth",
        Map.of(
            "uri", arguments[0], "warehouse", arguments[1], "token", arguments[2], "token-refresh-enabled", "false",
            "io-impl", InMemoryFileIO.class.getName(), "rest-metrics-reporting-enabled", "false"));
    InMemoryCatalog reference = new InMemoryCatalog();
    reference.initialize("reference", Map.of("warehouse", "s3://reference"));
    Map<String, Integer> succeeded = new TreeMap<>();
    int first = Integer.parseInt(arguments[3]);
    for (int seed = first; seed < first + Integer.parseInt(arguments[4]); seed++) {
      Sequence wanted = new Sequence(reference, "reference", seed);
      Sequence found = new Sequence(plinth, arguments[1], seed);
      List<String> calls = new ArrayList<>();
      for (Random draw = new Random(seed * 7919L); calls.size() < CALLS; ) {
        String kind = calls.isEmpty() ? "create" : KINDS.get(draw.nextInt(KINDS.size()));
        long callSeed = draw.nextLong();
        String outcome = wanted.attempt(kind, callSeed);
        calls.add(kind + " (" + outcome + ")");
        require(outcome, found.attempt(kind, callSeed), seed, calls);
        Map<String, JsonNode> wantedState = wanted.state();
        Map<String, JsonNode> foundState = found.state();
        require(wantedState.keySet(), foundState.keySet(), seed, calls);
        for (Map.Entry<String, JsonNode> field : wantedState.entrySet()) {
          require(field, Map.entry(field.getKey(), foundState.get(field.getKey())), seed, calls);
        }
        succeeded.merge(kind, outcome.equals("ok") ? 1 : 0, Integer::sum);
      }
    }
    System.out.println(JSON.writeValueAsString(succeeded));
    System.exit(0);
  }

  private static void require(Object wanted, Object found, int seed, List<String> calls) {
    if (!wanted.equals(found)) {
      System.out.printf("Seed %d differs after %s%nJava:   %s%nPlinth: %s%n", seed, calls, wanted, found);
      System.exit(1);
    }
  }

  /** One table and one view in one of the two catalogs. */
  private static final class Sequence {
    private final Catalog catalog;
    private final Namespace namespace;
    private final String placed;
    /** Snapshot ids are random, so each stands as the number of its first appearance. */
    private final Map<Long, Integer> numbers = new HashMap<>();
    private TableIdentifier name;
    private int files;

    Sequence(Catalog catalog, String bucket, int seed) {
      this.catalog = catalog;
      namespace = Namespace.of("seed" + seed);
      placed = "s3://" + bucket + "/placed/" + seed;
      name = TableIdentifier.of(namespace, "t");
      ((SupportsNamespaces) catalog).createNamespace(namespace, new HashMap<>());
    }

    String attempt(String kind, long seed) {
      try {
        call(kind, new Random(seed));
        return "ok";
      } catch (RuntimeException error) {
        return error.getClass().getSimpleName();
      }
    }

    private void call(String kind, Random draw) {
      if (kind.equals("create")) {
        create(draw);
        return;
      }
      Table table = catalog.loadTable(name);
      String reference = "r" + draw.nextInt(2);
      switch (kind) {
        case "append" -> table.newAppend().appendFile(file(table)).commit();
        case "append to branch" -> table.newFastAppend().appendFile(file(table)).toBranch(reference).commit();
        case "transaction" -> {
          Transaction transaction = table.newTransaction();
          transaction.newDelete().deleteFromRowFilter(Expressions.alwaysTrue()).commit();
          transaction.newAppend().appendFile(file(table)).commit();
          transaction.commitTransaction();
        }
        case "statistics" ->
            table.updateStatistics().setStatistics(new GenericStatisticsFile(any(table, draw), "stats", 2, 1, List.of())).commit();
        case "expire" ->
            table.expireSnapshots().expireOlderThan(Long.MAX_VALUE).retainLast(1 + draw.nextInt(2)).cleanExpiredFiles(false)
                .cleanExpiredMetadata(draw.nextBoolean()).commit();
        case "branch" ->
            table.manageSnapshots().createBranch(reference, any(table, draw)).setMinSnapshotsToKeep(reference, 2).commit();
        case "tag" -> table.manageSnapshots().createTag(reference, any(table, draw)).commit();
        case "remove reference" -> {
          boolean isTag = table.refs().get(reference).isTag();
          (isTag ? table.manageSnapshots().removeTag(reference) : table.manageSnapshots().removeBranch(reference)).commit();
        }
        case "rollback" -> table.manageSnapshots().setCurrentSnapshot(any(table, draw)).commit();
        case "stage and pick" -> {
          table.newAppend().appendFile(file(table)).stageOnly().commit();
          List<Snapshot> all = snapshots(table);
          table.newAppend().appendFile(file(table)).commit();
          table.manageSnapshots().cherrypick(all.get(all.size() - 1).snapshotId()).commit();
        }
        case "schema" -> {
          String column = "c" + draw.nextInt(2);
          boolean isThere = table.schema().findField(column) != null;
          (isThere ? table.updateSchema().deleteColumn(column) : table.updateSchema().addColumn(column, Types.DateType.get()))
              .setIdentifierFields(draw.nextBoolean() ? Set.of("id") : Set.of()).commit();
        }
        case "spec" -> {
          var term = draw.nextBoolean() ? Expressions.bucket("id", 4) : Expressions.day("at");
          (draw.nextInt(3) == 0 ? table.updateSpec().removeField(term) : table.updateSpec().addField(term)).commit();
        }
        case "order" -> (draw.nextBoolean() ? table.replaceSortOrder() : table.replaceSortOrder().desc("tỉnh")).commit();
        case "properties" ->
            table.updateProperties().set("write.metadata.previous-versions-max", "" + (1 + draw.nextInt(4))).remove("own").commit();
        case "upgrade" -> table.updateProperties().set("format-version", "" + (2 + draw.nextInt(2))).commit();
        case "replace" -> {
          Transaction transaction = catalog.buildTable(name, SCHEMA).withPartitionSpec(spec(draw)).replaceTransaction();
          transaction.newAppend().appendFile(file(transaction.table())).commit();
          transaction.commitTransaction();
        }
        case "create again" -> {
          catalog.dropTable(name, false);
          create(draw);
        }
        case "register" -> {
          String file = ((BaseTable) table).operations().current().metadataFileLocation();
          catalog.dropTable(name, false);
          catalog.registerTable(name, file);
        }
        case "rename" -> {
          TableIdentifier next = TableIdentifier.of(namespace, List.of("a b", "c+d", "hộ khẩu").get(draw.nextInt(3)) + files++);
          catalog.renameTable(name, next);
          name = next;
        }
        case "view" -> {
          var builder = ((ViewCatalog) catalog).buildView(TableIdentifier.of(namespace, "v"));
          builder.withSchema(draw.nextBoolean() ? SCHEMA : SCHEMA.select("id")).withDefaultNamespace(namespace)
              .withQuery("spark", "SELECT " + draw.nextInt(3)).withProperty("version.history.num-entries", "2")
              // Trino gives each replacement a new location.
              .withLocation(placed + "-view-" + files++).createOrReplace();
        }
        default -> throw new AssertionError(kind);
      }
    }

    private void create(Random draw) {
      Catalog.TableBuilder builder =
          catalog.buildTable(name, SCHEMA).withPartitionSpec(spec(draw)).withProperty("own", "1")
              .withProperty("format-version", "" + (1 + draw.nextInt(3))).withLocation(draw.nextBoolean() ? placed : null);
      if (draw.nextBoolean()) {
        builder.create();
        return;
      }
      Transaction transaction = builder.createTransaction();
      transaction.newAppend().appendFile(file(transaction.table())).commit();
      transaction.commitTransaction();
    }

    private static PartitionSpec spec(Random draw) {
      return draw.nextBoolean() ? PartitionSpec.unpartitioned() : PartitionSpec.builderFor(SCHEMA).identity("tỉnh").build();
    }

    private DataFile file(Table table) {
      return DataFiles.builder(table.spec()).withPath("data/" + files++ + ".parquet").withFileSizeInBytes(10).withRecordCount(3).build();
    }

    private static List<Snapshot> snapshots(Table table) {
      List<Snapshot> all = new ArrayList<>();
      table.snapshots().forEach(all::add);
      return all;
    }

    private static long any(Table table, Random draw) {
      List<Snapshot> all = snapshots(table);
      return all.get(draw.nextInt(all.size())).snapshotId();
    }

    /** Returns the fields of the table's metadata and of the view's, without what is random or a time. */
    Map<String, JsonNode> state() throws Exception {
      Table table = catalog.loadTable(name);
      snapshots(table).forEach(snapshot -> numbers.putIfAbsent(snapshot.snapshotId(), numbers.size()));
      List<String> documents = new ArrayList<>(List.of(TableMetadataParser.toJson(((BaseTable) table).operations().current())));
      for (TableIdentifier view : ((ViewCatalog) catalog).listViews(namespace)) {
        documents.add(ViewMetadataParser.toJson(((BaseView) ((ViewCatalog) catalog).loadView(view)).operations().current()));
      }
      Map<String, JsonNode> state = new TreeMap<>();
      for (String document : documents) {
        String kind = state.isEmpty() ? "table " : "view ";
        comparable(JSON.readTree(document)).fields().forEachRemaining(field -> state.put(kind + field.getKey(), field.getValue()));
      }
      return state;
    }

    private JsonNode comparable(JsonNode node) {
      if (node instanceof ObjectNode fields) {
        fields.remove(List.of("table-uuid", "view-uuid", "location", "last-updated-ms", "timestamp-ms", "manifest-list", "metadata-file"));
        fields.fields().forEachRemaining(field -> {
          Integer number = field.getKey().endsWith("snapshot-id") ? numbers.get(field.getValue().asLong()) : null;
          field.setValue(number == null ? comparable(field.getValue()) : fields.numberNode(number));
        });
        // The specification gives these lists no order.
        for (String name : List.of("statistics", "versions")) {
          if (fields.get(name) instanceof ArrayNode members) {
            List<JsonNode> sorted = new ArrayList<>();
            members.forEach(sorted::add);
            sorted.sort(Comparator.comparing(JsonNode::toString));
            members.removeAll().addAll(sorted);
          }
        }
      } else {
        node.forEach(this::comparable);
      }
      return node;
    }
  }
}
